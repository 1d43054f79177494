//! Deleting a tag, manifests or a repository, after a question.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_common::readable::count;
use dockless_common::telemetry::audit::Concerns;
use dockless_common::telemetry::details::Details;
use dockless_oci::{Digest, ErrorCode, Reference, RepositoryName};
use dockless_registry::access::Action;
use dockless_registry::fleet::runs_on;
use dockless_registry::{Actor, Deleter, Error};
use dockless_rest::operations as op;
use http::{Response, StatusCode};
use maud::html;

use super::form::Done;
use super::frame::{page, repository_path, short, with_query};
use super::tags::ROWS_MAX;
use super::{ImageName, Visit, html as respond, running, see_other};

/// How long one request deletes. What is left then is deleted when the form is sent again.
const RUN_MAX: Duration = Duration::from_secs(20);

/// The tags of one image that the question names.
const TAGS_MAX: usize = 100;

/// What is to be deleted.
enum Target {
    Image(ImageName),
    /// The selected rows of the table of tags.
    Selection(RepositoryName, BTreeSet<Digest>),
    Repository(RepositoryName),
}

impl Target {
    fn read(query: &Query) -> Result<Self, ApiError> {
        let bad = || ApiError::bad(ErrorCode::NameInvalid, "the form does not say what to delete");
        if let Some(from) = query.get("from") {
            let digests = query
                .all("digest")
                .map(Digest::parse)
                .collect::<Result<BTreeSet<_>, _>>()
                .map_err(|_| bad())?;
            if digests.len() > ROWS_MAX {
                return Err(ApiError::bad(
                    ErrorCode::Unsupported,
                    format!("select at most {ROWS_MAX} images"),
                ));
            }
            return Ok(Self::Selection(RepositoryName::parse(from).map_err(|_| bad())?, digests));
        }
        match (query.get("image"), query.get("repository")) {
            (Some(image), _) => image.parse().map(Self::Image).map_err(|()| bad()),
            (None, Some(name)) => RepositoryName::parse(name).map(Self::Repository).map_err(|_| bad()),
            (None, None) => Err(bad()),
        }
    }

    fn repository(&self) -> &RepositoryName {
        match self {
            Self::Image(image) => &image.repository,
            Self::Selection(name, _) | Self::Repository(name) => name,
        }
    }
}

pub(super) async fn ask(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let target = Target::read(&visit.call.query)?;
    visit.permit(op::DeleteRepository::at().with("name", target.repository())).await?;
    let (field, name, back, consequence) = match &target {
        Target::Image(image) => {
            let consequence = match &image.reference {
                Reference::Tag(_) => {
                    "Its image stays as long as other tags point to it, and for a while after."
                }
                Reference::Digest(_) => "All tags that point to it are deleted, too.",
            };
            ("image", image.to_string(), image.path(), consequence)
        }
        Target::Selection(name, digests) => return ask_about_selection(visit, name, digests).await,
        Target::Repository(name) => {
            ("repository", name.to_string(), repository_path(name), "All its tags and images are deleted.")
        }
    };
    let reference = if let Target::Image(image) = &target { Some(&image.reference) } else { None };
    let machines = machines_that_need(visit, target.repository(), reference).await?;
    let content = html! {
        h1 { "Delete " (name) "?" }
        p { (consequence) }
        @if machines > 0 {
            p class="note bad" role="status" {
                "This deletes an image that " (runs_on(machines)) ". Its containers cannot be started on another machine then."
            }
        }
        form method="post" action="/delete" class="row" {
            @if machines > 0 { input type="hidden" name="force" value=(name); }
            input type="hidden" name=(field) value=(name);
            button class="danger" { "Delete" }
            a class="button" href=(back) { "Keep it" }
        }
    };
    Ok(respond(StatusCode::OK, page(visit, "Delete", &content)))
}

/// The number of machines from whose containers a deletion would take an image.
async fn machines_that_need(
    visit: &Visit<'_>,
    repository: &RepositoryName,
    reference: Option<&Reference>,
) -> Result<usize, Error> {
    match visit.call.registry.running().check_deletion(repository, reference).await {
        Err(Error::Running(machines)) => Ok(machines),
        checked => checked.map(|()| 0),
    }
}

pub(super) async fn send(visit: &mut Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let form = visit.form().await?;
    let target = Target::read(&form)?;
    visit.permit(op::DeleteRepository::at().with("name", target.repository())).await?;
    let now_ms = visit.call.runtime.clock.unix_ms();
    let response = Actor::deleting_at(now_ms).run(delete(visit, &target, &form, now_ms)).await?;
    Ok(Concerns::repository(response, target.repository().as_str()))
}

/// Deletes what runs only if the question has said so, which the field `force` of the form tells.
fn deleter(visit: &Visit<'_>, form: &Query, name: &dyn Display) -> Deleter {
    let name = name.to_string();
    visit.call.registry.deleter().forced(form.all("force").any(|shown| shown == name))
}

async fn delete(
    visit: &Visit<'_>,
    target: &Target,
    form: &Query,
    now_ms: u64,
) -> Result<Response<ResponseBody>, ApiError> {
    let call = &visit.call;
    let confirm = |path: &str| Done::undoable(visit, path, target.repository(), now_ms);
    match target {
        Target::Image(image @ ImageName { repository, reference }) => {
            deleter(visit, form, image).delete(&call.context(repository), reference, None).await?;
            Ok(confirm(&repository_path(repository)))
        }
        Target::Selection(name, digests) => {
            Ok(Box::pin(delete_selection(visit, name, digests, form, now_ms)).await)
        }
        Target::Repository(name) => {
            let removed = deleter(visit, form, name).delete_repository(name, RUN_MAX).await?;
            let rest = || with_query("/delete", &[("repository", name.as_str())]);
            Ok(if removed.complete { confirm("/") } else { see_other(&rest()) })
        }
    }
}

async fn ask_about_selection(
    visit: &Visit<'_>,
    name: &RepositoryName,
    digests: &BTreeSet<Digest>,
) -> Result<Response<ResponseBody>, ApiError> {
    let (view, _) = visit.call.registry.contents().repository(name).await?.complete()?;
    // Tags are content, which only those who may pull get to see.
    let limit = if visit.call.caller.may(name, Action::Pull) { TAGS_MAX + 1 } else { 0 };
    let mut images = Vec::new();
    for digest in digests {
        let machines = machines_that_need(visit, name, Some(&Reference::Digest(digest.clone()))).await?;
        images.push((digest, view.tags_of(digest, limit)?, machines));
    }
    let back = format!("{}#tags", repository_path(name));
    let content = html! {
        @if images.is_empty() {
            h1 { "Nothing is selected" }
            p { "Tick the images to delete in " a href=(back) { "the table of tags" } "." }
        } @else {
            h1 { "Delete " (count(images.len() as u64, "image")) " of " (name) "?" }
            p { "All tags that point to them are deleted, too." }
            form method="post" action="/delete" {
                input type="hidden" name="from" value=(name);
                ul class="list" {
                    @for (digest, tags, machines) in &images {
                        li {
                            span {
                                @for tag in tags.iter().take(TAGS_MAX) { span class="tag" { (tag) } " " }
                                @if tags.len() > TAGS_MAX { "and more " }
                                (running::badge(*machines))
                            }
                            code class="faint" { (short(digest)) }
                            input type="hidden" name="digest" value=(digest);
                            @if *machines > 0 { input type="hidden" name="force" value=(digest); }
                        }
                    }
                }
                div class="row" { button class="danger" { "Delete" } a class="button" href=(back) { "Keep them" } }
            }
        }
    };
    Ok(respond(StatusCode::OK, page(visit, "Delete", &content)))
}

/// Deletes as many as it can, and says why the others stay. An image that is gone already counts as deleted.
async fn delete_selection(
    visit: &Visit<'_>,
    name: &RepositoryName,
    digests: &BTreeSet<Digest>,
    form: &Query,
    now_ms: u64,
) -> Response<ResponseBody> {
    let (context, mut deleted, mut kept) = (visit.call.context(name), Vec::new(), Vec::new());
    for digest in digests {
        match deleter(visit, form, digest).delete(&context, &Reference::Digest(digest.clone()), None).await {
            Ok(()) | Err(Error::ManifestUnknown) => deleted.push(short(digest)),
            Err(error) => kept.push((digest, ApiError::from(error))),
        }
    }
    let back = repository_path(name);
    let response = match kept.first() {
        None => Done::undoable(visit, &back, name, now_ms),
        Some((_, first)) => {
            let content = html! {
                h1 { (deleted.len()) " of " (count(digests.len() as u64, "image")) " deleted" }
                @for (digest, error) in &kept {
                    p class="note bad name" {
                        a href=(ImageName::by_digest(name, digest).path()) { code { (short(digest)) } } " stays: "
                        @for entry in &error.body.errors { (entry.message) }
                    }
                }
                p { a href=(back) { "Back to " (name) } }
            };
            respond(first.status, page(visit, "Delete", &content))
        }
    };
    Details::attach(response, &[("deleted", &deleted.join(" "))])
}
