//! An image: platforms or layers, how it runs, and what refers to it.

use dockless_admin::inspect::details;
use dockless_admin::repositories::is_immutable;
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::readable::size;
use dockless_oci::Reference;
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{ErrorCode, Tag};
use dockless_registry::kind;
use dockless_registry::scans::{REQUEST_TYPE, RESULT_TYPE};
use dockless_rest::images::{Details, ImageConfiguration, ReferenceRow, ReferrerRow};
use dockless_rest::operations as op;
use http::{Response, StatusCode};
use maud::{Markup, html};

use super::commands::pull_commands;
use super::form::{self, Done, Fields};
use super::frame::{bar, list_gap, page, repository_path, short, with_query};
use super::repository::{may_delete, may_tag};
use super::{ImageName, Visit, html as respond, overview, running, scans, trust};

/// The platform under which BuildKit stores attestations in an index.
pub(super) const UNKNOWN_PLATFORM: &str = "unknown/unknown";

pub(super) async fn show(visit: &Visit<'_>, name: &ImageName) -> Result<Response<ResponseBody>, ApiError> {
    let call = &visit.call;
    visit.permit(op::Inspect::at(&name.repository, &name.reference)).await?;
    let (mut shown, completeness) = details(call, &name.repository, &name.reference).await?;
    // ollama gives a model the config of an image, but it has neither files nor a platform.
    shown.image.take_if(|_| shown.about.kind == kind::OLLAMA_MODEL);
    // The node's own results and the requests for them are in the table of scans.
    let is_listed =
        |row: &&ReferrerRow| row.scan.is_none() && row.artifact_type.as_deref() != Some(REQUEST_TYPE);
    let referrers: Vec<_> = shown.referrers.iter().filter(is_listed).collect();
    let is_index = shown.references.iter().any(|row| row.kind == ReferenceKind::Manifest);
    let is_fixed = match &name.reference {
        Reference::Tag(tag) => is_immutable(call.registry, &name.repository, tag),
        Reference::Digest(_) => {
            shown.tags.iter().any(|tag| is_immutable(call.registry, &name.repository, tag))
        }
    };
    let containers = running::section(visit, &name.repository, &shown.digest).await?;
    let content = html! {
        h1 { a href=(repository_path(&name.repository)) { (name.repository) } (rest(name)) }
        (list_gap(&completeness))
        p class="facts" {
            span class="name" { (shown.about.kind) }
            @if let Some(bytes) = shown.image_size { span { (size(bytes)) } }
            @if let Some(platform) = shown.image.as_ref().and_then(|image| image.platform.as_ref()) {
                span { (platform) }
            }
            @if let Some(created) = shown.image.as_ref().and_then(|image| image.created.as_ref()) {
                span { "created " (day(created)) }
            }
            @if let Some(source) = &shown.source { span { "from " (source) } }
            @if is_fixed { span { "immutable" } }
            (trust::facts(&shown.trust))
        }
        (overview::about(&shown.about))
        (trust::warning(&shown.trust))
        (overview::answers(Some((name, &shown)), shown.pulls, &shown.audience, &html! {}))
        (pull_commands(visit, name, &shown.about.kind))
        (containers)
        @if !shown.scans.scans.is_empty() { h2 { "Scans" } (scans::table(name, &shown.scans.scans)) }
        (trust::signatures(&shown.trust, &shown.digest))
        @if is_index { (platforms(name, &shown)) }
        @if let Some(image) = &shown.image { p { a href=(super::files::path(name, "/")) { "Browse the files" } } (steps(image)) (configuration(image)) }
        @else if !is_index { (files(&shown)) }
        (facts(name, &shown))
        @if !referrers.is_empty() {
            h2 { "Signatures, SBOMs and other referrers" }
            ul class="list" {
                @for row in referrers {
                    @let kind = row.artifact_type.as_deref().unwrap_or(&row.media_type);
                    li {
                        a href=(ImageName::by_digest(&name.repository, &row.digest).path()) {
                            (kind::of_type(kind).unwrap_or(kind))
                            @if kind == RESULT_TYPE { " from elsewhere, which does not count" }
                        }
                        code class="faint" { (short(&row.digest)) }
                    }
                }
            }
        }
        (compare_form(name, &shown))
        @if may_tag(visit, &name.repository) && shown.source.is_none() {
            h2 { "New tag" }
            form method="post" action=(ImageName::by_digest(&name.repository, &shown.digest).path()) class="row" {
                (Fields::of(visit, "").input("New tag for this image", "tag").required())
                button { "Add" }
            }
        }
        @if matches!(name.reference, Reference::Tag(_)) && shown.source.is_none() {
            p { a href=(super::history::path(name)) { "History of this tag" } }
        }
        @if may_delete(visit, &name.repository) && shown.source.is_none() && !is_fixed {
            p { a class="danger" href=(with_query("/delete", &[("image", &name.to_string())])) {
                @if matches!(name.reference, Reference::Tag(_)) { "Delete this tag" }
                @else { "Delete this manifest and its tags" }
            } }
        }
    };
    Ok(respond(StatusCode::OK, page(visit, &name.to_string(), &content)))
}

/// Adds a tag to an image. One that names another image is not moved, so that a slip replaces no release.
pub(super) async fn send(
    visit: &mut Visit<'_>,
    name: &ImageName,
) -> Result<Response<ResponseBody>, ApiError> {
    let (repository, registry) = (&name.repository, visit.call.registry);
    visit.permit(op::SetTag::at(repository)).await?;
    let Reference::Digest(digest) = &name.reference else { return Err(ApiError::wrong_method("GET, HEAD")) };
    let tag = Tag::parse(visit.form().await?.get("tag").unwrap_or_default().trim());
    let tag =
        tag.map_err(|error| form::at("tag", ApiError::bad(ErrorCode::TagInvalid, error.to_string())))?;
    registry.check_not_mirrored(repository)?;
    if registry.contents().stored_tag(repository, &tag).await?.is_some_and(|other| other.digest != *digest) {
        let message =
            format!("the tag {tag} names another image: choose another name, or delete that tag first");
        return Err(ApiError::new(StatusCode::CONFLICT, ErrorCode::TagInvalid, message));
    }
    registry.pusher().set_tag(repository, &tag, digest).await?;
    Ok(Done::Saved.then(visit, &ImageName::tagged(repository, &tag).path()))
}

/// What follows the repository in the name; a digest is cut.
pub(super) fn rest(name: &ImageName) -> String {
    match &name.reference {
        Reference::Tag(tag) => format!(":{tag}"),
        Reference::Digest(digest) => format!("@{}", short(digest)),
    }
}

/// The day of a time in RFC 3339.
fn day(time: &str) -> &str {
    time.split('T').next().unwrap_or(time)
}

fn platforms(name: &ImageName, shown: &Details) -> Markup {
    let is_platform =
        |row: &&ReferenceRow| row.platform.as_deref().is_some_and(|platform| platform != UNKNOWN_PLATFORM);
    let (platforms, others): (Vec<_>, Vec<_>) = shown.references.iter().partition(is_platform);
    let table = |title: &str, rows: &[&ReferenceRow]| {
        html! {
            @if !rows.is_empty() {
                h2 { (title) }
                table {
                    thead { tr {
                        th scope="col" { "Platform" }
                        th scope="col" class="number" { "Size" }
                        th scope="col" { "Digest" }
                    } }
                    tbody {
                        @for row in rows {
                            @let text = row.platform.as_deref().filter(|name| *name != UNKNOWN_PLATFORM);
                            tr {
                                th scope="row" {
                                    @if row.held {
                                        a href=(ImageName::by_digest(&name.repository, &row.digest).path()) {
                                            (text.unwrap_or("attestation"))
                                        }
                                    } @else {
                                        (text.unwrap_or("attestation")) " " span class="badge" { "not here" }
                                    }
                                }
                                td class="number" { @if let Some(bytes) = row.image_size { (size(bytes)) } }
                                td { code { (short(&row.digest)) } }
                            }
                        }
                    }
                }
            }
        }
    };
    html! { (table("Platforms", &platforms)) (table("Attestations and other manifests", &others)) }
}

/// The layers and the commands that made them.
fn steps(image: &ImageConfiguration) -> Markup {
    let largest = image.steps.iter().filter_map(|step| step.size).max().unwrap_or(0);
    html! {
        h2 { "Layers" }
        table {
            thead { tr { th scope="col" { "Command" } th scope="col" class="number" { "Size" } } }
            tbody {
                @for step in &image.steps {
                    tr {
                        td {
                            @if step.command.is_empty() { span class="faint" { "not recorded" } }
                            @else { code { (step.command) } }
                        }
                        td class="number" {
                            @match step.size {
                                Some(bytes) => {
                                    (size(bytes)) (bar(bytes, largest))
                                }
                                None => span class="faint" { "-" },
                            }
                        }
                    }
                }
            }
        }
    }
}

/// How the image runs.
fn configuration(image: &ImageConfiguration) -> Markup {
    let one = |text: &str| if text.is_empty() { Vec::new() } else { vec![text.to_owned()] };
    let labels: Vec<_> = image.labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let rows = [
        ("Entrypoint", one(&image.entrypoint.join(" "))),
        ("Command", one(&image.command.join(" "))),
        ("User", one(&image.user)),
        ("Directory", one(&image.working_directory)),
        ("Ports", one(&image.ports.join(", "))),
        ("Environment", image.environment.clone()),
        ("Labels", labels),
    ];
    table_of("Configuration", &rows)
}

/// What is known of every manifest.
fn facts(name: &ImageName, shown: &Details) -> Markup {
    let annotations = shown.annotations.as_object().into_iter().flatten();
    let annotations =
        annotations.map(|(name, value)| format!("{name}={}", value.as_str().unwrap_or_default()));
    let subject = shown.subject.as_ref().map(|digest| ImageName::by_digest(&name.repository, digest));
    let own = if let Reference::Tag(tag) = &name.reference { Some(tag) } else { None };
    let tags: Vec<_> = shown.tags.iter().filter(|tag| Some(*tag) != own).collect();
    html! {
        (table_of("Manifest", &[
            ("Digest", vec![shown.digest.to_string()]),
            ("Type", vec![shown.media_type.clone()]),
            ("Annotations", annotations.collect()),
        ]))
        @if let Some(subject) = subject {
            p { "Refers to " a href=(subject.path()) { (rest(&subject)) } }
        }
        @if !tags.is_empty() {
            p { @if own.is_some() { "Also tagged" } @else { "Tagged" }
                @for tag in tags { " " a href=(ImageName::tagged(&name.repository, tag).path()) { (tag) } } }
        }
    }
}

/// A table of names and values, without what is empty.
fn table_of(title: &str, rows: &[(&str, Vec<String>)]) -> Markup {
    let rows: Vec<_> = rows.iter().filter(|(_, values)| !values.is_empty()).collect();
    html! {
        @if !rows.is_empty() {
            h2 { (title) }
            table { tbody {
                @for (name, values) in rows {
                    tr {
                        th scope="row" class="short" { (name) }
                        td { @for value in values { div { code { (value) } } } }
                    }
                }
            } }
        }
    }
}

/// The blobs of an artifact that is not an image.
fn files(shown: &Details) -> Markup {
    html! {
        @if !shown.references.is_empty() {
            h2 { "Blobs" }
            table {
                thead { tr { th scope="col" { "Digest" } th scope="col" class="number" { "Size" } } }
                tbody {
                    @for row in &shown.references {
                        tr { td { code { (row.digest) } } td class="number" { (size(row.size)) } }
                    }
                }
            }
        }
    }
}

fn compare_form(name: &ImageName, shown: &Details) -> Markup {
    html! {
        @if shown.image.is_some() || shown.references.iter().any(|row| row.platform.is_some()) {
            h2 { "Compare" }
            form class="row" action="/compare" {
                input type="hidden" name="from" value=(name);
                label { "With this tag, or another image"
                    input name="to" required placeholder="latest";
                }
                button { "Compare" }
            }
        }
    }
}
