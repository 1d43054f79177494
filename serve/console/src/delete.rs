//! Deleting a tag, a manifest or a repository, after a question.

use std::time::Duration;

use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_oci::{ErrorCode, Reference, RepositoryName};
use dockless_registry::access::Action;
use http::{Response, StatusCode};
use maud::html;

use super::frame::{page, repository_path, with_query};
use super::{ImageName, Visit, html as respond, see_other};

/// How long one request deletes. What is left then is deleted when the form is sent again.
const RUN_MAX: Duration = Duration::from_secs(20);

/// What is to be deleted.
enum Target {
    Image(ImageName),
    Repository(RepositoryName),
}

impl Target {
    fn read(query: &Query) -> Result<Self, ApiError> {
        let bad = || ApiError::bad(ErrorCode::NameInvalid, "the form does not say what to delete");
        match (query.get("image"), query.get("repository")) {
            (Some(image), _) => image.parse().map(Self::Image).map_err(|()| bad()),
            (None, Some(name)) => RepositoryName::parse(name).map(Self::Repository).map_err(|_| bad()),
            (None, None) => Err(bad()),
        }
    }

    fn repository(&self) -> &RepositoryName {
        match self {
            Self::Image(image) => &image.repository,
            Self::Repository(name) => name,
        }
    }
}

pub(super) fn ask(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let target = Target::read(&visit.call.query)?;
    visit.call.require(target.repository(), Action::Delete)?;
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
        Target::Repository(name) => {
            ("repository", name.to_string(), repository_path(name), "All its tags and images are deleted.")
        }
    };
    let content = html! {
        h1 { "Delete " (name) "?" }
        p { (consequence) }
        form method="post" action="/delete" class="row" {
            input type="hidden" name=(field) value=(name);
            button class="danger" { "Delete" }
            a class="button" href=(back) { "Keep it" }
        }
    };
    Ok(respond(StatusCode::OK, page(visit, "Delete", &content)))
}

pub(super) async fn send(visit: &mut Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let target = Target::read(&visit.form().await?)?;
    let call = &visit.call;
    call.require(target.repository(), Action::Delete)?;
    match &target {
        Target::Image(ImageName { repository, reference }) => {
            call.registry.delete(&call.context(repository), reference, None).await?;
            Ok(see_other(&repository_path(repository)))
        }
        Target::Repository(name) => {
            let removed = call.registry.delete_repository(name, RUN_MAX).await?;
            let rest = || with_query("/delete", &[("repository", name.as_str())]);
            Ok(see_other(&if removed.complete { "/".to_owned() } else { rest() }))
        }
    }
}
