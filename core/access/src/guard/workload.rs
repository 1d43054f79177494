//! Lets a workload, such as a CI job or a pod, log in as a robot (a machine account). The password is an OpenID Connect
//! token from a configured issuer, and its claims must meet the robot's conditions.

use dockless_runtime::BoxFuture;
use serde_json::{Map, Value};

use super::Guard;
use crate::caller::Caller;
use crate::error::Refusal;
use crate::jwt::{self, Jwt};
use crate::workload::{TOKEN_BYTES_MAX, Validity};

impl Guard {
    /// The caller for the robot `user`, if that robot accepts the token. The login ends when the token expires.
    pub(crate) fn login_workload<'a>(
        &'a self,
        user: &'a str,
        token: &'a str,
    ) -> BoxFuture<'a, Result<Caller, Refusal>> {
        Box::pin(async move {
            let unreadable = || Refusal::Workload("it cannot be read, or lacks `iss`, `aud` or `exp`");
            if token.len() > TOKEN_BYTES_MAX {
                return Err(unreadable());
            }
            let jwt = Jwt::split(token.trim_end()).ok_or_else(unreadable)?;
            // Decode the claims twice: the standard claims for the verification, and all claims for the conditions.
            let validity: Validity = jwt::decode(jwt.claims).ok_or_else(unreadable)?;
            let claims: Map<String, Value> = jwt::decode(jwt.claims).ok_or_else(unreadable)?;
            let directory = self.accounts.current().await;
            let robot = directory.robot(user, self.runtime.clock.unix_ms());
            let workload = robot.as_ref().and_then(|robot| robot.record.workload.as_ref());
            let mut refusal = None;
            // Try every issuer with this URL: Kubernetes clusters often share the URL, but not their keys.
            let rules = self.rules.load_full();
            for issuer in rules.issuers.iter().filter(|issuer| issuer.settings.url == validity.iss) {
                if let Err(why) = issuer.verify(&jwt, &validity, self.now_s()).await {
                    refusal.get_or_insert(why);
                    continue;
                }
                // Keep the message vague, so that the client does not learn which robots exist or which claims they
                // expect.
                refusal = Some("no robot of this name accepts its claims; the log of the node has the cause");
                let subject = claims.get("sub").and_then(Value::as_str).unwrap_or_default();
                let Some(workload) = workload.filter(|workload| workload.issuer == issuer.settings.name)
                else {
                    tracing::info!(
                        ?user,
                        ?subject,
                        issuer = issuer.settings.name,
                        "refused the login of a workload: no robot of this name trusts the issuer"
                    );
                    continue;
                };
                if let Some(claim) = workload.unmet(&claims) {
                    let found = jwt::values(&claims, claim).unwrap_or_default();
                    tracing::info!(
                        ?user,
                        ?subject,
                        claim,
                        ?found,
                        "refused the login of a workload: a claim does not match the conditions of the robot"
                    );
                    continue;
                }
                let caller = self.known(user, directory.robot_id(user)).await?;
                tracing::info!(user, ?subject, issuer = issuer.settings.name, "a workload logged in");
                return Ok(caller.until(Some(validity.exp.saturating_mul(1000))));
            }
            Err(Refusal::Workload(refusal.unwrap_or("its issuer is not in `access.issuers`")))
        })
    }
}
