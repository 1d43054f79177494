//! An image: platforms or layers, how it runs, and what refers to it.

use dockless_admin::image::ImageConfiguration;
use dockless_admin::inspect::{Details, ReferenceRow, details};
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::readable::size;
use dockless_oci::Reference;
use dockless_registry::access::Action;
use http::{Response, StatusCode};
use maud::{Markup, html};

use super::frame::{bar, page, pull_commands, repository_path, short, with_query};
use super::repository::may_delete;
use super::{ImageName, Visit, html as respond, trust};

/// Artifact types that are not readable by themselves, by a part of their names.
const KINDS: [(&str, &str); 9] = [
    ("cosign.artifact.sig", "signature (cosign)"),
    ("sigstore.bundle", "signature (sigstore)"),
    ("notary.signature", "signature (notation)"),
    ("simple-signing", "signature (GPG)"),
    ("spdx", "SBOM (SPDX)"),
    ("cyclonedx", "SBOM (CycloneDX)"),
    ("syft", "SBOM (Syft)"),
    ("in-toto", "attestation (in-toto)"),
    ("helm", "Helm chart"),
];

/// The platform under which BuildKit stores attestations in an index.
pub(super) const UNKNOWN_PLATFORM: &str = "unknown/unknown";

pub(super) async fn show(visit: &Visit<'_>, name: &ImageName) -> Result<Response<ResponseBody>, ApiError> {
    let call = &visit.call;
    call.require(&name.repository, Action::Pull)?;
    let shown = details(call, &name.repository, &name.reference).await?;
    let kind = shown.artifact_type.as_deref().filter(|_| shown.image.is_none()).map(kind);
    let is_index = shown.references.iter().any(|row| row.kind == "manifest");
    let content = html! {
        h1 { a href=(repository_path(&name.repository)) { (name.repository) } (rest(name)) }
        p class="facts" {
            @if let Some(kind) = &kind { span { (kind) } }
            @if let Some(bytes) = shown.image_size { span { (size(bytes)) } }
            @if let Some(platform) = shown.image.as_ref().and_then(|image| image.platform.as_ref()) {
                span { (platform) }
            }
            @if let Some(created) = shown.image.as_ref().and_then(|image| image.created.as_ref()) {
                span { "created " (day(created)) }
            }
            @if let Some(source) = &shown.source { span { "from " (source) } }
            (trust::facts(&shown.trust))
        }
        (trust::warning(&shown.trust))
        (pull_commands(visit, name))
        (trust::signatures(&shown.trust, &shown.digest))
        @if is_index { (platforms(name, &shown)) }
        @if let Some(image) = &shown.image { p { a href=(super::files::path(name, "/")) { "Browse the files" } } (steps(image)) (configuration(image)) }
        @else if !is_index { (files(&shown)) }
        (facts(name, &shown))
        @if !shown.referrers.is_empty() {
            h2 { "Signatures, SBOMs and other referrers" }
            ul class="list" {
                @for row in &shown.referrers {
                    li {
                        a href=(ImageName::by_digest(&name.repository, &row.digest).path()) {
                            (self::kind(row.artifact_type.as_deref().unwrap_or(&row.media_type)))
                        }
                        code class="faint" { (short(&row.digest)) }
                        @if let Some(scan) = &row.scan { " " (scan) }
                    }
                }
            }
        }
        (compare_form(name, &shown))
        @if may_delete(visit, &name.repository) && shown.source.is_none() {
            p { a class="danger" href=(with_query("/delete", &[("image", &name.to_string())])) {
                @if matches!(name.reference, Reference::Tag(_)) { "Delete this tag" }
                @else { "Delete this manifest and its tags" }
            } }
        }
    };
    Ok(respond(StatusCode::OK, page(visit, &name.to_string(), &content)))
}

/// What follows the repository in the name; a digest is cut.
fn rest(name: &ImageName) -> String {
    match &name.reference {
        Reference::Tag(tag) => format!(":{tag}"),
        Reference::Digest(digest) => format!("@{}", short(digest)),
    }
}

/// A readable name for an artifact type.
fn kind(artifact_type: &str) -> String {
    let known = KINDS.iter().find(|(part, _)| artifact_type.contains(part));
    known.map_or_else(|| artifact_type.to_owned(), |(_, name)| (*name).to_owned())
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
