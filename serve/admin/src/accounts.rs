//! Accounts: users, organisations with members and teams, tokens, and public repositories.

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::telemetry::details::Details;
use dockless_oci::ErrorCode;
use dockless_registry::access::{Accounts, Caller, Principal, PublicKey, Team, Token, TokenRequest, User};
use dockless_rest::accounts::{
    Changed, ChangedUser, CurrentUser, Issuer, Issuers, MadeToken, NewIdentity, NewMember, NewOrganisation,
    NewTeam, NewToken, NewUser, NewVisibility, OrganisationRow, Organisations, PublicRepositories,
    RemovedAccount, TokenRow, Tokens, UserRow, Users,
};
use http::{Method, Response};
use serde::de::DeserializeOwned;

use super::{json, parse_body};

/// The largest request body: a team with thousands of members.
const BODY_BYTES_MAX: usize = 512 << 10;

/// The target of a path.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "operation.rs describes each")]
pub enum AccountPlace {
    /// The caller.
    Own,
    Users,
    User(String),
    /// A user's identity at the OpenID provider.
    Identity(String),
    Organisations,
    Organisation(String),
    Member(String, String),
    Team(String, String),
    Tokens,
    Token(String),
    Issuers,
    Public,
}

impl AccountPlace {
    /// Parses a path; `None` if it is not about accounts.
    pub(super) fn parse(path: &str) -> Option<Self> {
        let (kind, rest) = path.split_once('/').unwrap_or((path, ""));
        Some(match (kind, rest) {
            ("user", "") => Self::Own,
            ("users", "") => Self::Users,
            ("users", name) => match name.strip_suffix("/identity") {
                Some(name) => Self::Identity(name.to_owned()),
                None => Self::User(name.to_owned()),
            },
            ("organisations", "") => Self::Organisations,
            ("organisations", rest) => match rest.split_once('/') {
                None => Self::Organisation(rest.to_owned()),
                Some((name, rest)) => match rest.split_once('/')? {
                    ("members", member) => Self::Member(name.to_owned(), member.to_owned()),
                    ("teams", team) => Self::Team(name.to_owned(), team.to_owned()),
                    _ => return None,
                },
            },
            ("tokens", "") => Self::Tokens,
            ("tokens", id) => Self::Token(id.to_owned()),
            ("issuers", "") => Self::Issuers,
            ("public", "") => Self::Public,
            _ => return None,
        })
    }

    /// The path in the description.
    pub(super) fn template(&self) -> &'static str {
        match self {
            Self::Own => "/user",
            Self::Users => "/users",
            Self::User(_) => "/users/{user}",
            Self::Identity(_) => "/users/{user}/identity",
            Self::Organisations => "/organisations",
            Self::Organisation(_) => "/organisations/{organisation}",
            Self::Member(..) => "/organisations/{organisation}/members/{user}",
            Self::Team(..) => "/organisations/{organisation}/teams/{team}",
            Self::Tokens => "/tokens",
            Self::Token(_) => "/tokens/{token}",
            Self::Issuers => "/issuers",
            Self::Public => "/public",
        }
    }
}

fn user_row(accounts: &Accounts, name: String, user: User) -> UserRow {
    let groups = accounts.groups_of(&user).clone();
    let administrator_by_group = accounts.is_administrator_by_group(&user);
    let User { password, administrator, disabled, created_ms, identity, .. } = user;
    let password = password.is_some();
    UserRow { name, administrator, disabled, created_ms, password, identity, groups, administrator_by_group }
}

fn token_row(id: String, token: Token) -> TokenRow {
    let user = token.user();
    let Token { owner, name, robot, grants, created_ms, expires_ms, parent, workload, .. } = token;
    TokenRow { id, user, owner, name, robot, grants, created_ms, expires_ms, parent, workload }
}

async fn read<T: DeserializeOwned>(call: &mut Call<'_>) -> Result<T, ApiError> {
    parse_body(&call.body.collect(BODY_BYTES_MAX).await?)
}

/// Answers a request. The accounts check the permissions of the caller.
pub(super) async fn answer(
    call: &mut Call<'_>,
    place: AccountPlace,
) -> Result<Response<ResponseBody>, ApiError> {
    if place == AccountPlace::Own {
        let (user, administrator) = (call.caller.user().map(str::to_owned), call.caller.is_administrator());
        return json(&CurrentUser { user, administrator });
    }
    let accounts = call.access.accounts().ok_or_else(ApiError::no_accounts)?;
    let caller = call.caller.clone();
    match *call.method {
        Method::GET | Method::HEAD if place == AccountPlace::Issuers => {
            let issuers = call.access.issuers().map(|one| Issuer {
                name: one.name.clone(),
                url: one.url.clone(),
                audience: one.audience.clone(),
            });
            json(&Issuers { issuers: issuers.collect() })
        }
        _ if place == AccountPlace::Issuers => Err(ApiError::wrong_method("GET, HEAD")),
        Method::GET | Method::HEAD => list(accounts, &caller, &place).await,
        Method::DELETE => remove(accounts, &caller, call, place).await,
        _ => change(accounts, &caller, call, place).await,
    }
}

async fn list(
    accounts: &Accounts,
    caller: &Caller,
    place: &AccountPlace,
) -> Result<Response<ResponseBody>, ApiError> {
    match place {
        AccountPlace::Users => {
            let users =
                accounts.users(caller).await?.into_iter().map(|(name, user)| user_row(accounts, name, user));
            json(&Users { users: users.collect() })
        }
        AccountPlace::Organisations => {
            let all = accounts.organisations(caller).await?.into_iter();
            let all = all.map(|(name, organisation)| OrganisationRow { name, organisation });
            json(&Organisations { organisations: all.collect() })
        }
        AccountPlace::Tokens => {
            let tokens = accounts.tokens(caller).await?.into_iter().map(|(id, token)| token_row(id, token));
            json(&Tokens { tokens: tokens.collect() })
        }
        AccountPlace::Public => json(&PublicRepositories { repositories: accounts.public(caller).await? }),
        _ => Err(ApiError::wrong_method("POST, DELETE")),
    }
}

async fn remove(
    accounts: &Accounts,
    caller: &Caller,
    call: &Call<'_>,
    place: AccountPlace,
) -> Result<Response<ResponseBody>, ApiError> {
    let notes = match &place {
        AccountPlace::User(name) | AccountPlace::Organisation(name) => accounts.leftovers(name).await,
        _ => Vec::new(),
    };
    match place {
        AccountPlace::User(name) => accounts.remove_user(caller, &name).await?,
        AccountPlace::Organisation(name) => accounts.remove_organisation(caller, &name).await?,
        AccountPlace::Member(name, member) => accounts.set_member(caller, &name, &member, None).await?,
        AccountPlace::Team(name, team) => accounts.set_team(caller, &name, &team, None).await?,
        AccountPlace::Identity(name) => call.access.link(caller, &name, None).await?,
        AccountPlace::Token(id) => {
            let token = accounts.remove_token(caller, &id).await?;
            let response = json(&RemovedAccount { removed: true, notes })?;
            return Ok(Details::attach(response, &[("user", &token.user()), ("name", &token.name)]));
        }
        _ => return Err(ApiError::wrong_method("GET, HEAD, POST")),
    }
    json(&RemovedAccount { removed: true, notes })
}

async fn change(
    accounts: &Accounts,
    caller: &Caller,
    call: &mut Call<'_>,
    place: AccountPlace,
) -> Result<Response<ResponseBody>, ApiError> {
    match place {
        AccountPlace::Users => {
            let NewUser { name, password, administrator } = read(call).await?;
            accounts.add_user(caller, &name, password.as_deref(), administrator).await?;
            return json(&Changed { changed: true, notes: accounts.leftovers(&name).await });
        }
        AccountPlace::User(name) => {
            let ChangedUser { password, administrator, disabled } = read(call).await?;
            // Checked first, so that a refused request has not changed the password.
            if administrator.is_some() || disabled.is_some() {
                call.require_administrator()?;
            }
            if let Some(password) = password {
                accounts.set_password(caller, &name, &password).await?;
            }
            if let Some(administrator) = administrator {
                accounts.set_administrator(caller, &name, administrator).await?;
            }
            if let Some(disabled) = disabled {
                accounts.set_disabled(caller, &name, disabled).await?;
            }
        }
        AccountPlace::Identity(name) => {
            let NewIdentity { subject } = read(call).await?;
            call.access.link(caller, &name, Some(&subject)).await?;
        }
        AccountPlace::Organisations => {
            let NewOrganisation { name, owner } = read(call).await?;
            accounts.add_organisation(caller, &name, owner.as_deref()).await?;
            return json(&Changed { changed: true, notes: accounts.leftovers(&name).await });
        }
        AccountPlace::Member(name, member) => {
            let NewMember { role } = read(call).await?;
            accounts.set_member(caller, &name, &member, Some(role)).await?;
        }
        AccountPlace::Team(name, team) => {
            let NewTeam { members, groups, grants } = read(call).await?;
            accounts.set_team(caller, &name, &team, Some((Team { members, grants }, groups))).await?;
        }
        AccountPlace::Tokens => {
            let NewToken { owner, name, robot, grants, expires_ms, workload, key } = read(call).await?;
            let key = key.as_deref().map(PublicKey::parse).transpose()?;
            // The operator, who uses the admin socket, is no user.
            let own = caller.user().filter(|_| caller.principal() != Principal::Owner).map(str::to_owned);
            let Some(owner) = owner.or(own) else {
                return Err(ApiError::bad(
                    ErrorCode::Unsupported,
                    "the token has no owner: name a user or organisation with `owner` (`--for`)",
                ));
            };
            let request = TokenRequest { owner, name, robot, grants, expires_ms, workload, key };
            let made = accounts.add_token(caller, &request).await?;
            let signing_secret = call.access.signing_secret(&made.id).await;
            let response = json(&MadeToken {
                id: made.id.clone(),
                user: made.user.clone(),
                token: Some(made.secret).filter(|secret| !secret.is_empty()),
                signing_secret,
                expires_ms: made.expires_ms,
                parent: made.parent,
            })?;
            return Ok(Details::attach(response, &[("id", &made.id), ("user", &made.user)]));
        }
        AccountPlace::Public => {
            let NewVisibility { repositories, public } = read(call).await?;
            accounts.set_public(caller, &repositories, public).await?;
        }
        _ => return Err(ApiError::wrong_method("DELETE")),
    }
    json(&Changed { changed: true, notes: Vec::new() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_parsed() {
        let (acme, bob) = ("acme".to_owned(), "bob".to_owned());
        for (path, expected) in [
            ("users", Some(AccountPlace::Users)),
            ("users/bob", Some(AccountPlace::User(bob.clone()))),
            ("organisations/acme/members/bob", Some(AccountPlace::Member(acme, bob))),
            ("organisations/acme/other/bob", None),
            ("organisations/acme/members", None),
            ("user/x", None),
            ("repositories", None),
        ] {
            assert_eq!(AccountPlace::parse(path), expected, "{path}");
        }
    }
}
