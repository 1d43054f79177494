//! Changes the permissions of a robot without changing its secret. A robot is a token with its own user name
//! (`OWNER+NAME`) and its own permissions.

use super::{
    AccountError, Accounts, Grant, Result, TOKEN, Token, check_reach, require_lasting, require_owner,
};
use crate::caller::Caller;
use crate::rows::record::encode;

impl Accounts {
    /// Replaces the permissions of the robot with this name or id, and returns the robot. The new permissions apply
    /// from its next request.
    pub async fn set_robot_grants(&self, caller: &Caller, robot: &str, grants: &[Grant]) -> Result<Token> {
        if grants.is_empty() {
            return Err(AccountError::Invalid(
                "a robot needs a permission: give it one, or delete it".into(),
            ));
        }
        self.update_confirmed(|directory| {
            let id = directory.robot_id(robot).unwrap_or(robot);
            let found = directory.tokens.get(id).map(|token| &token.record);
            let found =
                found.filter(|token| token.robot && require_owner(directory, caller, &token.owner).is_ok());
            let old = found.ok_or_else(|| AccountError::Unknown(format!("you have no robot {robot}")))?;
            // Check only added grants. Existing grants may stay, even if only an administrator could have made them.
            let is_covered = |new: &&Grant| {
                old.grants.iter().any(|existing| {
                    existing.repositories == new.repositories && existing.permission >= new.permission
                })
            };
            let added = Vec::from_iter(grants.iter().filter(|grant| !is_covered(grant)).cloned());
            if !added.is_empty() {
                // A token that expires must not grant access that outlasts it, and no token may extend its own access.
                require_lasting(caller, &old.user())?;
                // The new grants must be in namespaces that the caller may open to this robot.
                check_reach(directory, caller, &old.owner, &added)?;
            }
            let changed = Token { grants: grants.to_vec(), ..old.clone() };
            Ok((vec![(format!("{TOKEN}{id}"), Some(encode(&changed)))], changed))
        })
        .await
    }
}
