//! The latest audit events of all members: everything for administrators, and for owners those of their organisations.

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::lists::warn_if_partial;
use dockless_common::query::{Query, encode_into};
use dockless_common::telemetry::description::complete;
use dockless_common::telemetry::kind::{self, Kind};
use dockless_common::telemetry::recent::{Filter, Found, SEARCH, position};
use dockless_oci::{ErrorCode, RepositoryName};
use dockless_registry::access::{Action, Pattern};
use dockless_registry::{Caller, Error};
use dockless_rest::activity::{AuditEvent, AuditEvents};
use dockless_rest::operations as op;
use http::{Response, StatusCode};
use jiff::tz::TimeZone;

use super::{Node, json, page};

/// The parameters and fields that name another repository than the one of their request.
const NAMING: [&str; 3] = ["from", "from_repository", "to"];

const DAY_MS: u64 = 24 * 3600 * 1000;

pub(super) async fn answer(node: &Node<'_>, call: &Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let events = Box::pin(events(node, call, page(&call.query)?.0, false)).await?;
    let mut response = json::<op::ListAuditEvents>(&events)?;
    if !events.missing.is_empty() {
        warn_if_partial(response.headers_mut(), &Err(Error::Unavailable(events.missing.join("; "))));
    }
    Ok(response)
}

/// The organisations whose events the caller may see; `None` for all events.
pub async fn visible(call: &Call<'_>) -> Result<Option<Vec<String>>, ApiError> {
    if call.caller.is_administrator() {
        return Ok(None);
    }
    let owned = match call.access.accounts() {
        Some(accounts) => accounts.owned_organisations(&call.caller).await?,
        None => Vec::new(),
    };
    if owned.is_empty() {
        let message = "only administrators and the owners of organisations may read audit events";
        return Err(ApiError::new(StatusCode::FORBIDDEN, ErrorCode::Denied, message));
    }
    Ok(Some(owned))
}

/// Up to `n` events that the query selects. See [`Filter::omits_uploads`].
pub async fn events(
    node: &Node<'_>,
    call: &Call<'_>,
    n: usize,
    omits_uploads: bool,
) -> Result<AuditEvents, ApiError> {
    let (owned, jobs) = (visible(call).await?, node.registry.jobs());
    let is_administrator = owned.is_none();
    let filter = Filter { omits_uploads, ..filter(call, owned, n)? };
    let own = node.audit.ok_or_else(ApiError::no_such_endpoint)?.search(filter.clone()).await;
    let own = own.map_err(|error| ApiError::internal(&format!("cannot read the audit events: {error}")))?;
    let workers = jobs.workers();
    let others = SEARCH.ask_all(jobs, &workers.others, &filter).await;
    let mut events = Vec::new();
    let mut complete_from = None;
    for (member, Found { events: found, has_more }) in
        [(workers.own.name, own)].into_iter().chain(others.answered)
    {
        complete_from = complete_from.max(found.last().filter(|_| has_more).map(position));
        for mut event in found {
            complete(&mut event);
            // A copy names the member that it came from.
            if event.member.is_empty() {
                event.member.clone_from(&member);
            }
            events.push(event);
        }
    }
    let mut missing = Vec::new();
    for (member, why) in others.unanswered {
        missing.push(if is_administrator { format!("{member}: {why}") } else { format!("a member: {why}") });
    }
    // Before the last event of a member that has more, the list would have gaps.
    events.retain(|event| Some(position(event)) >= complete_from);
    events.sort_by_cached_key(|event| std::cmp::Reverse((position(event), event.summary.clone())));
    events.dedup_by(|one, other| position(one) == position(other) && one.summary == other.summary);
    let next = if events.len() > n { events[..n].last().map(position) } else { complete_from };
    events.truncate(n);
    if !is_administrator {
        for event in &mut events {
            event.address = None;
            event.member = String::new();
            hide_others(event, &call.caller);
        }
    }
    Ok(AuditEvents { events, next: next.map(|(ms, id)| format!("{ms}:{id}")), missing })
}

/// Removes the repositories that the reader may not see, such as the one from which a layer was mounted.
fn hide_others(event: &mut AuditEvent, reader: &Caller) {
    let is_hidden = |field: &str, text: &str| {
        let is_foreign = |name: RepositoryName| !reader.is_entitled(&name, Action::Pull);
        NAMING.contains(&field)
            && RepositoryName::parse(text.split([':', '@']).next().unwrap_or_default()).is_ok_and(is_foreign)
    };
    if let Some((path, query)) = event.target.split_once('?') {
        let pairs = Query::parse(query).map(Query::into_pairs).unwrap_or_default();
        let mut shown = path.to_owned();
        for (number, (field, text)) in
            pairs.iter().filter(|(field, text)| !is_hidden(field, text)).enumerate()
        {
            shown.extend([if number == 0 { "?" } else { "&" }, field, "="]);
            encode_into(&mut shown, text);
        }
        if pairs.is_empty() || pairs.iter().any(|(field, text)| is_hidden(field, text)) {
            event.target = shown;
        }
    }
    event.details.retain(|field, value| !value.as_str().is_some_and(|text| is_hidden(field, text)));
    // A robot can reach the organisations of another owner too.
    if let Some(grants) = event.details.get_mut("grants").and_then(serde_json::Value::as_array_mut) {
        let namespace = event.organisation.as_ref().map(|name| format!("{name}/")).unwrap_or_default();
        grants.retain(|grant| {
            grant["repositories"].as_str().is_some_and(|pattern| pattern.starts_with(&namespace))
        });
    }
}

fn filter(call: &Call<'_>, owned: Option<Vec<String>>, limit: usize) -> Result<Filter, ApiError> {
    let given = |name| call.query.get(name).map(str::trim).filter(|text| !text.is_empty());
    let bad = |message: String| ApiError::bad(ErrorCode::Unsupported, message);
    // The first millisecond of a time or day, and the one after it.
    let span = |name| -> Result<Option<(u64, u64)>, ApiError> {
        let Some(text) = given(name) else { return Ok(None) };
        let day = || text.parse::<jiff::civil::Date>().ok().filter(|_| text.len() == "2026-12-01".len());
        let (start, length_ms) = match text.parse::<jiff::Timestamp>() {
            Ok(time) => (Some(time), 1),
            Err(_) => (day().and_then(|day| Some(day.to_zoned(TimeZone::UTC).ok()?.timestamp())), DAY_MS),
        };
        let mistake =
            || bad(format!("`{name}` is no day or time; write `2026-12-01` or `2026-12-01T08:00:00Z`"));
        let start_ms = u64::try_from(start.ok_or_else(mistake)?.as_millisecond()).unwrap_or(0);
        Ok(Some((start_ms, start_ms + length_ms)))
    };
    let after = given("after").map(|text| {
        let after = text.split_once(':').and_then(|(ms, id)| Some((ms.parse().ok()?, id.to_owned())));
        after.ok_or_else(|| bad("`after` must be the `next` of the previous page".to_owned()))
    });
    let until = span("until")?.map(|(_, end_ms)| (end_ms, String::new()));
    let organisations = match (given("organisation"), owned) {
        (None, owned) => owned,
        (Some(name), Some(owned)) => Some(owned.into_iter().filter(|own| own == name).collect()),
        (Some(name), None) => Some(vec![name.to_owned()]),
    };
    let names = || Kind::ALL.iter().map(|kind| kind.name());
    if given("kind").is_some_and(|wanted| !names().any(|name| kind::matches(wanted, name))) {
        return Err(bad(format!("`kind` must be one of {}", Vec::from_iter(names()).join(", "))));
    }
    Ok(Filter {
        kind: given("kind").map(str::to_owned),
        omits_uploads: false,
        user: given("user").map(str::to_owned),
        repositories: given("repository")
            .map(Pattern::parse)
            .transpose()
            .map_err(|error| bad(error.to_string()))?,
        organisations,
        since_ms: span("since")?.map_or(0, |(start_ms, _)| start_ms),
        before: after.transpose()?.into_iter().chain(until).min(),
        limit,
    })
}
