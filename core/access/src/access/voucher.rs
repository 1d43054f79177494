//! Vouchers, with which an agent or guest follows the permissions of a login without keeping its password.
//!
//! A voucher names a login, and ends with that login's password or token. No request accepts it as a credential.

use super::Access;
use crate::caller::Caller;
use crate::error::Refusal;
use crate::token::Purpose;

impl Access {
    /// The voucher of a user who has shown a password or a long-lived token; `None` for other callers.
    pub fn issue_voucher(&self, caller: &Caller) -> Option<String> {
        let guard = self.guard()?;
        // An access token does not say when its login expires.
        if caller.user().is_none() || caller.has_token() {
            return None;
        }
        guard.signer.sign(&guard.new_claims(caller, &self.service, Purpose::Voucher, u64::MAX))
    }

    /// The present permissions of the login of a voucher, and when that login expires, in milliseconds since 1970.
    pub async fn check_voucher(&self, voucher: &str) -> Result<(Caller, Option<u64>), Refusal> {
        let Some(guard) = self.guard() else { return Ok((Caller::anonymous(), None)) };
        let claims = guard.claims(voucher, &self.service, Purpose::Voucher)?;
        if claims.exp <= guard.now_s() {
            return Err(Refusal::Expired);
        }
        let caller = guard.subject_of(&claims).await?.until(claims.exp.checked_mul(1000));
        let expires_ms = caller.origin.expires_ms;
        Ok((caller, expires_ms))
    }
}
