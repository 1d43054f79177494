//! What will be deleted in a repository by itself, and deleting old tags after a preview.

use std::fmt::Write as _;
use std::time::Duration;

use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_common::readable::{count, date, duration};
use dockless_common::telemetry::audit::{Concerns, Preview};
use dockless_oci::{Digest, ErrorCode, RepositoryName, Tag};
use dockless_registry::access::Action;
use dockless_registry::fleet::runs_on;
use dockless_registry::gc::plan::Planned;
use dockless_registry::gc::retention::{Keep, Pruned, Retention};
use dockless_rest::operations as op;
use http::{Response, StatusCode};
use maud::{Markup, html};

use super::form::Done;
use super::frame::{page, repository_path, short, with_query};
use super::repository::may_delete;
use super::{ImageName, Visit, html as respond, see_other};

const PATH: &str = "/retention";

/// Manifests that one page looks at.
const MANIFESTS_MAX: usize = 1_000;

/// Tags that a preview names.
const TAGS_MAX: usize = 200;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// What the form says: which tags to keep.
struct Choice {
    newest: Option<usize>,
    days: Option<u32>,
}

impl Choice {
    fn read(query: &Query) -> Result<Self, ApiError> {
        let number = |name: &str| {
            let text = query.get(name).unwrap_or_default().trim();
            let bad = |_| ApiError::bad(ErrorCode::Unsupported, format!("`{text}` is not a whole number"));
            if text.is_empty() { Ok(None) } else { text.parse::<u32>().map(Some).map_err(bad) }
        };
        let newest = number("keep")?.map(|keep| usize::try_from(keep).unwrap_or(usize::MAX));
        Ok(Self { newest, days: number("days")? })
    }

    /// `None` if nothing was chosen, which would delete all tags.
    fn keep(&self) -> Option<Keep> {
        (self.newest.is_some() || self.days.is_some()).then(|| Keep {
            newest: self.newest.unwrap_or(0),
            pushed_within: self.days.map(|days| DAY * days),
            ..Keep::default()
        })
    }
}

fn repository(query: &Query) -> Result<RepositoryName, ApiError> {
    RepositoryName::parse(query.get("repository").unwrap_or_default())
        .map_err(|error| ApiError::bad(ErrorCode::NameInvalid, error.to_string()))
}

pub(super) async fn show(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let call = &visit.call;
    let name = repository(&call.query)?;
    visit.permit(op::ListTags::at(&name)).await?;
    let has_plan = visit.permit(op::PlanCollection::at().with("repository", &name)).await.is_ok();
    let scheduled = if has_plan { Some(Box::pin(scheduled(visit, &name)).await?) } else { None };
    let choice = Choice::read(&call.query)?;
    let old_tags = if may_delete(visit, &name) {
        let preview = match choice.keep() {
            Some(keep) => Some(call.registry.retention().prune(&name, keep, true).await?),
            None => None,
        };
        Some(form(&name, &choice, preview.as_ref()))
    } else {
        None
    };
    let content = html! {
        h1 { "Retention of " (name) }
        p { a href=(repository_path(&name)) { "The repository" } }
        (rules(visit, &name))
        @if let Some(scheduled) = scheduled { (scheduled) }
        @if let Some(old_tags) = old_tags { (old_tags) }
    };
    Ok(respond(StatusCode::OK, page(visit, "Retention", &content)))
}

/// The section with what garbage collection will delete.
async fn scheduled(visit: &Visit<'_>, name: &RepositoryName) -> Result<Markup, ApiError> {
    let call = &visit.call;
    let after = call.query.get("after").filter(|after| !after.is_empty());
    let after = after.map(|text| text.parse().map_err(|error| ApiError::digest(text, error))).transpose()?;
    let is_elsewhere = call.registry.contents().is_kept_elsewhere(name).await;
    let planned = match call.registry.collector().plan(name, after.as_ref(), MANIFESTS_MAX).await {
        Err(dockless_registry::Error::NameUnknown) if is_elsewhere => Vec::new(),
        planned => planned?,
    };
    let next = planned.last().filter(|_| planned.len() == MANIFESTS_MAX).map(|last| last.digest.to_string());
    let looked_at = planned.len() as u64;
    let expired = Vec::from_iter(planned.iter().flat_map(|planned| planned.expired_tags.clone()));
    let (mut going, staying): (Vec<_>, Vec<_>) =
        planned.into_iter().partition(|planned| planned.goes_at_ms.is_some());
    let running = staying.iter().filter(|planned| planned.machines > 0);
    going.sort_by_key(|planned| planned.goes_at_ms);
    Ok(html! {
        h2 { "Scheduled deletions" }
        @if is_elsewhere {
            p class="note" role="status" {
                "This list is incomplete: other members of the swarm keep this repository, and this node has only what was "
                "pulled here. Open this page on a member that " code { "dockless swarm lookup " (name) } " names."
            }
        }
        @if !expired.is_empty() {
            p class="note bad name" { "The next collection deletes " (count(expired.len() as u64, "tag")) ":" (named(name, &expired)) }
        }
        @if going.is_empty() && expired.is_empty() && !is_elsewhere {
            p { "Nothing, as things are. " (count(looked_at, "manifest")) @if looked_at == 1 { " stays." } @else { " stay." } }
        } @else if !going.is_empty() {
            table {
                caption { (going.len()) " of " (count(looked_at, "manifest")) ", unless they are used again" }
                thead { tr {
                    th scope="col" { "After (UTC)" } th scope="col" { "Image" } th scope="col" { "Reason" }
                } }
                tbody { @for planned in &going { (row(name, planned)) } }
            }
        }
        @for planned in running.take(TAGS_MAX) {
            p class="name" {
                a href=(ImageName::by_digest(name, &planned.digest).path()) { (short(&planned.digest)) }
                (named(name, &planned.tags)) " " (planned.reason)
            }
        }
        @if let Some(next) = next {
            p class="more" {
                a class="button" rel="next" href=(with_query(PATH, &[("repository", name.as_str()), ("after", &next)])) {
                    "More"
                }
            }
        }
    })
}

/// The rules of the settings in words.
fn rules(visit: &Visit<'_>, name: &RepositoryName) -> Markup {
    let retention = visit.call.registry.retention();
    let all = retention.rules_of(name);
    html! {
        @for for_some_tags in all.for_some_tags() { (rule(for_some_tags)) }
        @match retention.rule_of(name) {
            Some(for_all_tags) => (rule(&for_all_tags)),
            None if all.is_empty() => p { "No retention rule applies here: all tags stay." },
            None => p { "All other tags stay." },
        }
    }
}

fn rule(Retention { repositories, keep }: &Retention) -> Markup {
    let kept = keep.conditions(duration);
    html! {
        p {
            "The rule for " code { (repositories.as_str()) }
            @if keep.among.is_empty() { " keeps these tags: " } @else { " keeps of " (keep.scope()) ": " }
            @if kept.is_empty() { "none" } @else { (kept.join("; ")) } "."
            @match keep.untagged_for {
                None => {}
                Some(Duration::MAX) => " It keeps all manifests without a tag.",
                Some(time) => { " It keeps manifests without a tag for " (duration(time)) "." }
            }
        }
    }
}

fn row(repository: &RepositoryName, planned: &Planned) -> Markup {
    let mut tags = String::new();
    for tag in &planned.tags {
        let _ = write!(tags, " {tag}");
    }
    html! {
        tr {
            td class="short" { @if let Some(at_ms) = planned.goes_at_ms { (date(at_ms)) } }
            td class="name" {
                a href=(ImageName::by_digest(repository, &planned.digest).path()) { (short(&planned.digest)) } (tags)
            }
            td { (planned.reason) }
        }
    }
}

/// Chooses which tags to keep, and shows which ones would go.
fn form(name: &RepositoryName, choice: &Choice, preview: Option<&Pruned>) -> Markup {
    let (keep, days) = (choice.newest.map(|n| n.to_string()), choice.days.map(|days| days.to_string()));
    html! {
        h2 id="old" { "Old tags" }
        p { "Immutable tags stay, and so do those of images that run." }
        form class="row" action={ (PATH) "#old" } {
            input type="hidden" name="repository" value=(name);
            label { "Keep the newest images" input name="keep" type="number" min="0" value=[keep.as_deref()]; }
            label { "and those of the last days" input name="days" type="number" min="0" value=[days.as_deref()]; }
            button { "Preview" }
        }
        @if let Some(Pruned { removed, kept, running }) = preview {
            @for (tag, machines) in running.iter().take(TAGS_MAX) {
                p class="name" { a href=(ImageName::tagged(name, tag).path()) { (tag) } " kept: " (runs_on(*machines)) }
            }
            @if removed.is_empty() {
                p class="note" role="status" { "No tag would be deleted: " (count(*kept, "tag")) " in all." }
            } @else {
                div class="note bad" role="status" {
                    p {
                        (count(removed.len() as u64, "tag")) " would be deleted, and " (kept) " kept:"
                        (named(name, removed))
                    }
                    form method="post" action=(PATH) {
                        input type="hidden" name="repository" value=(name);
                        input type="hidden" name="keep" value=(keep.unwrap_or_default());
                        input type="hidden" name="days" value=(days.unwrap_or_default());
                        input type="hidden" name="shown" value=(fingerprint(removed));
                        button class="danger" { "Delete " (count(removed.len() as u64, "tag")) }
                    }
                }
            }
        }
    }
}

fn named(name: &RepositoryName, tags: &[Tag]) -> Markup {
    html! {
        @for tag in tags.iter().take(TAGS_MAX) { " " a href=(ImageName::tagged(name, tag).path()) { (tag) } }
        @if tags.len() > TAGS_MAX { " and " (tags.len() - TAGS_MAX) " more" }
    }
}

fn fingerprint(tags: &[Tag]) -> String {
    Digest::sha256(Vec::from_iter(tags.iter().map(Tag::as_str)).join(" ").as_bytes()).hex().to_owned()
}

/// Deletes what the preview showed.
pub(super) async fn send(visit: &mut Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let form = visit.form().await?;
    let name = repository(&form)?;
    visit.call.require(&name, Action::Delete)?;
    let keep = Choice::read(&form)?.keep();
    let keep = keep
        .ok_or_else(|| ApiError::bad(ErrorCode::Unsupported, "the form does not say which tags to keep"))?;
    if let Some(shown) = form.get("shown")
        && shown
            != fingerprint(&visit.call.registry.retention().prune(&name, keep.clone(), true).await?.removed)
    {
        // A push since the preview has made another tag old.
        let fields = ["repository", "keep", "days"].map(|field| (field, form.get(field).unwrap_or_default()));
        return Ok(Preview::mark(see_other(&format!("{}#old", with_query(PATH, &fields))), true));
    }
    visit.call.registry.retention().prune(&name, keep, false).await?;
    Ok(Concerns::repository(Done::Deleted.then(visit, &repository_path(&name)), name.as_str()))
}
