//! Accounts: users, organisations with members and teams, tokens, and public repositories.

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::telemetry::audit::Concerns;
use dockless_common::telemetry::details::Details;
use dockless_oci::ErrorCode;
use dockless_registry::access::{
    Accounts, IfReserved, Principal, PublicKey, Team, Token, TokenRequest, UseTimes, User,
};
use dockless_rest::accounts::{
    Changed, ChangedRobot, ChangedUser, CurrentUser, Issuer, Issuers, MadeToken, NewIdentity, NewMember,
    NewOrganisation, NewTeam, NewToken, NewUser, NewVisibility, OrganisationRow, Organisations,
    PublicRepositories, RemovedAccount, TokenRow, Tokens, UserRow, Users,
};
use dockless_rest::operations::{self as op, Operation};
use dockless_rest::route::Route;
use http::{Response, StatusCode};

use super::{Node, json, last_use, own_rules, page_or_all, read};

fn user_row(accounts: &Accounts, name: String, user: User, times: &UseTimes) -> UserRow {
    let last_used_ms = times.users.get(&name).copied();
    let groups = accounts.groups_of(&user).clone();
    let administrator_by_group = accounts.is_administrator_by_group(&user);
    let paused = accounts.is_paused(&user);
    let User { password, administrator, disabled, created_ms, identity, .. } = user;
    let password = password.is_some();
    UserRow {
        name,
        administrator,
        disabled,
        paused,
        created_ms,
        password,
        identity,
        groups,
        administrator_by_group,
        last_used_ms,
    }
}

fn token_row(id: String, token: Token, times: &UseTimes) -> TokenRow {
    let last_used_ms = times.tokens.get(&id).copied();
    let user = token.user();
    let Token { owner, name, robot, grants, created_ms, expires_ms, parent, workload, .. } = token;
    TokenRow { id, user, owner, name, robot, grants, created_ms, expires_ms, parent, workload, last_used_ms }
}

/// The accounts of this node. They check the permissions of the caller.
fn accounts<'a>(node: &Node<'a>) -> Result<&'a Accounts, ApiError> {
    if !node.facts.is_agent {
        return node.access.accounts().ok_or_else(ApiError::no_accounts);
    }
    let message = "this node is an agent, and its cluster has the accounts: run that on a server, or name one with `--host`";
    Err(ApiError::new(StatusCode::NOT_FOUND, ErrorCode::Unsupported, message))
}

pub(super) fn caller(call: &Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let (user, administrator) = (call.caller.user().map(str::to_owned), call.caller.is_administrator());
    json::<op::ShowCaller>(&CurrentUser { user, administrator })
}

pub(super) async fn list(
    node: &Node<'_>,
    call: &Call<'_>,
    route: &Route,
) -> Result<Response<ResponseBody>, ApiError> {
    let (accounts, caller) = (accounts(node)?, &call.caller);
    let (n, after) = page_or_all(&call.query)?;
    // One more item shows whether the list continues.
    let (after, limit) = (after.unwrap_or_default(), n.saturating_add(1));
    match route.operation {
        Operation::ListIssuers => {
            let issuers = call.access.issuers().map(|one| Issuer {
                name: one.name.clone(),
                url: one.url.clone(),
                audience: one.audience.clone(),
            });
            json::<op::ListIssuers>(&Issuers { issuers: issuers.collect() })
        }
        Operation::ListUsers => {
            let (users, next) = cut(accounts.users_after(caller, after, limit).await?, n, |(name, _)| name);
            let times = last_use::of(node, &users, &[]).await;
            let users = users.into_iter().map(|(name, user)| user_row(accounts, name, user, &times));
            json::<op::ListUsers>(&Users { users: users.collect(), next })
        }
        Operation::ListOrganisations => {
            let (all, next) =
                cut(accounts.organisations_after(caller, after, limit).await?, n, |(name, _)| name);
            let all = all.into_iter().map(|(name, organisation)| OrganisationRow { name, organisation });
            json::<op::ListOrganisations>(&Organisations { organisations: all.collect(), next })
        }
        Operation::ListTokens => {
            let (tokens, next) = cut(accounts.tokens_after(caller, after, limit).await?, n, |(id, _)| id);
            let times = last_use::of(node, &[], &tokens).await;
            let tokens = tokens.into_iter().map(|(id, token)| token_row(id, token, &times));
            json::<op::ListTokens>(&Tokens { tokens: tokens.collect(), next })
        }
        Operation::ListPublic => {
            let (repositories, next) =
                cut(accounts.public_after(caller, after, limit).await?, n, |name| name);
            json::<op::ListPublic>(&PublicRepositories { repositories, next })
        }
        _ => Err(ApiError::no_such_endpoint()),
    }
}

/// The first `n` items, and the key of the last one if there are more.
fn cut<T>(mut items: Vec<T>, n: usize, key: fn(&T) -> &String) -> (Vec<T>, Option<String>) {
    if items.len() <= n {
        return (items, None);
    }
    items.truncate(n);
    let next = items.last().map(key).cloned();
    (items, next)
}

pub(super) async fn remove(
    node: &Node<'_>,
    call: &Call<'_>,
    route: &Route,
) -> Result<Response<ResponseBody>, ApiError> {
    let (accounts, caller, mut notes) = (accounts(node)?, &call.caller, Vec::new());
    let (user, organisation) = (|| route.part("user"), || route.part("organisation"));
    match route.operation {
        Operation::RemoveUser => {
            notes = accounts.leftovers(user()).await;
            accounts.remove_user(caller, user()).await?;
        }
        Operation::RemoveOrganisation => {
            notes = accounts.leftovers(organisation()).await;
            accounts.remove_organisation(caller, organisation()).await?;
            notes.extend(own_rules::leftover(node, organisation()).await);
        }
        Operation::RemoveMember => accounts.set_member(caller, organisation(), user(), None).await?,
        Operation::RemoveTeam => accounts.set_team(caller, organisation(), route.part("team"), None).await?,
        Operation::RemoveTeamMember => {
            accounts.set_team_member(caller, organisation(), route.part("team"), user(), false).await?;
        }
        Operation::UnlinkUser => call.access.link(caller, user(), None).await?,
        Operation::RemoveToken => {
            let token = accounts.remove_token(caller, route.part("token")).await?;
            let response = json::<op::RemoveToken>(&RemovedAccount { removed: true, notes })?;
            let response = Concerns::owner(response, &token.owner, token.robot);
            return Ok(Details::attach(response, &[("user", &token.user()), ("name", &token.name)]));
        }
        _ => return Err(ApiError::no_such_endpoint()),
    }
    json::<op::RemoveUser>(&RemovedAccount { removed: true, notes })
}

pub(super) async fn change(
    node: &Node<'_>,
    call: &mut Call<'_>,
    route: &Route,
) -> Result<Response<ResponseBody>, ApiError> {
    let (accounts, caller) = (accounts(node)?, &call.caller.clone());
    let changed = |notes| json::<op::ChangeUser>(&Changed { changed: true, notes });
    match route.operation {
        Operation::AddUser => {
            let NewUser { name, password, administrator, take_over } = read::<op::AddUser>(call).await?;
            accounts
                .add_user(caller, &name, password.as_deref(), administrator, IfReserved::of(take_over))
                .await?;
            return changed(accounts.leftovers(&name).await);
        }
        Operation::ChangeUser => {
            let name = route.part("user");
            let ChangedUser { password, administrator, disabled } = read::<op::ChangeUser>(call).await?;
            // Checked first, so that a refused request has not changed the password.
            if administrator.is_some() || disabled.is_some() {
                call.require_administrator()?;
            }
            if let Some(password) = password {
                accounts.set_password(caller, name, &password).await?;
            }
            if let Some(administrator) = administrator {
                accounts.set_administrator(caller, name, administrator).await?;
            }
            if let Some(disabled) = disabled {
                accounts.set_disabled(caller, name, disabled).await?;
            }
        }
        Operation::LinkUser => {
            let name = route.part("user");
            let NewIdentity { subject } = read::<op::LinkUser>(call).await?;
            call.access.link(caller, name, Some(&subject)).await?;
        }
        Operation::AddOrganisation => {
            let NewOrganisation { name, owner, take_over } = read::<op::AddOrganisation>(call).await?;
            accounts.add_organisation(caller, &name, owner.as_deref(), IfReserved::of(take_over)).await?;
            return changed(accounts.leftovers(&name).await);
        }
        Operation::SetMember => {
            let (name, member) = (route.part("organisation"), route.part("user"));
            let NewMember { role } = read::<op::SetMember>(call).await?;
            accounts.set_member(caller, name, member, Some(role)).await?;
        }
        Operation::SetTeam => {
            let (name, team) = (route.part("organisation"), route.part("team"));
            let NewTeam { members, groups, grants } = read::<op::SetTeam>(call).await?;
            accounts.set_team(caller, name, team, Some((Team { members, grants }, groups))).await?;
        }
        Operation::AddTeamMember => {
            let [name, team, member] = ["organisation", "team", "user"].map(|part| route.part(part));
            accounts.set_team_member(caller, name, team, member, true).await?;
        }
        Operation::AddToken => return add_token(node, call).await,
        Operation::ChangeRobot => {
            let ChangedRobot { grants } = read::<op::ChangeRobot>(call).await?;
            let robot = accounts.set_robot_grants(caller, route.part("token"), &grants).await?;
            let response = Concerns::owner(changed(Vec::new())?, &robot.owner, true);
            return Ok(Details::attach(response, &[("user", &robot.user())]));
        }
        Operation::SetPublic => {
            let NewVisibility { repositories, public } = read::<op::SetPublic>(call).await?;
            accounts.set_public(caller, &repositories, public).await?;
            let notes = Vec::from_iter(accounts.bare_namespace(&repositories).await);
            return Ok(Concerns::repository(changed(notes)?, repositories.as_str()));
        }
        _ => return Err(ApiError::no_such_endpoint()),
    }
    changed(Vec::new())
}

async fn add_token(node: &Node<'_>, call: &mut Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let accounts = accounts(node)?;
    let NewToken { owner, name, robot, grants, expires_ms, workload, key, renew } =
        read::<op::AddToken>(call).await?;
    let (caller, key) = (&call.caller, key.as_deref().map(PublicKey::parse).transpose()?);
    // The operator, who uses the admin socket, is no user.
    let own = if caller.principal() == Principal::Owner { None } else { caller.user().map(str::to_owned) };
    let Some(owner) = owner.or(own) else {
        return Err(ApiError::bad(
            ErrorCode::Unsupported,
            "the token has no owner: name a user or organisation with `owner` (`--for`)",
        ));
    };
    let request = TokenRequest { owner, name, robot, grants, expires_ms, workload, key };
    let made = match renew {
        false => accounts.add_token(caller, &request).await?,
        true if robot && request.grants.is_empty() && request.workload.is_none() && request.key.is_none() => {
            accounts.renew_robot(caller, &request.owner, &request.name, expires_ms).await?
        }
        true => {
            return Err(ApiError::bad(
                ErrorCode::Unsupported,
                "`renew` is for a robot, and changes only `expires_ms`",
            ));
        }
    };
    let response = json::<op::AddToken>(&MadeToken {
        id: made.id.clone(),
        user: made.user.clone(),
        token: Some(made.secret).filter(|secret| !secret.is_empty()),
        signing_secret: call.access.signing_secret(&made.id).await,
        object_storage: node.facts.has_objects,
        expires_ms: made.expires_ms,
        parent: made.parent,
    })?;
    let response = Concerns::owner(response, &request.owner, robot);
    Ok(Details::attach(response, &[("id", &made.id), ("user", &made.user)]))
}
