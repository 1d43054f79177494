//! Two images side by side: layers that they share, and what differs in how they run.

use std::collections::{BTreeMap, BTreeSet};

use dockless_admin::inspect::details;
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::readable::{count, size};
use dockless_oci::{Digest, ErrorCode, Reference, Tag};
use dockless_registry::access::Action;
use dockless_rest::images::{Details, ImageConfiguration, Step};
use http::{Response, StatusCode};
use maud::{Markup, html};

use super::frame::{page, with_query};
use super::image::UNKNOWN_PLATFORM;
use super::{ImageName, Visit, html as respond};

/// One of the two images.
struct Side {
    name: ImageName,
    digest: Digest,
    image: ImageConfiguration,
    /// Of the index, if the name is that of one.
    platforms: BTreeSet<String>,
}

pub(super) async fn show(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let query = &visit.call.query;
    let bad = |message: &str| ApiError::bad(ErrorCode::NameInvalid, message);
    let from: Result<ImageName, ()> = query.get("from").unwrap_or_default().trim().parse();
    let from = from.map_err(|()| bad("the first image is not written as NAME:TAG or NAME@DIGEST"))?;
    let to = query.get("to").unwrap_or_default().trim();
    // A tag alone is one of the same repository.
    let to = match Tag::parse(to) {
        Ok(tag) => ImageName::tagged(&from.repository, &tag),
        Err(_) => to.parse().map_err(|()| bad("the second image is neither a tag nor NAME:TAG"))?,
    };
    let wanted = query.get("platform").filter(|name| !name.is_empty());
    let (first, second) = (side(visit, from, wanted).await?, side(visit, to, wanted).await?);
    let content = html! {
        h1 { "Compare images" }
        p { a href=(first.name.path()) { (first.name) } " with " a href=(second.name.path()) { (second.name) } }
        (platforms(&first, &second))
        @if first.digest == second.digest {
            p class="note" { "They are the same image: " code { (first.digest) } }
        } @else {
            (layers(&first, &second))
            (settings(&first.image, &second.image))
        }
    };
    Ok(respond(StatusCode::OK, page(visit, "Compare images", &content)))
}

/// Reads an image. Of an index, the image for `platform`, or else for the most usual one.
async fn side(visit: &Visit<'_>, name: ImageName, platform: Option<&str>) -> Result<Side, ApiError> {
    let call = &visit.call;
    call.require(&name.repository, Action::Pull)?;
    let index = details(call, &name.repository, &name.reference).await?.0;
    let known = index.references.iter().filter_map(|row| Some((row.platform.clone()?, &row.digest)));
    let known: BTreeMap<String, &Digest> = known.filter(|(name, _)| name != UNKNOWN_PLATFORM).collect();
    let chosen = platform.and_then(|name| known.get(name));
    let chosen = chosen.or_else(|| known.get("linux/amd64")).or_else(|| known.values().next());
    let shown: Details = match chosen {
        Some(digest) => details(call, &name.repository, &Reference::Digest((*digest).clone())).await?.0,
        None => details(call, &name.repository, &Reference::Digest(index.digest.clone())).await?.0,
    };
    let platforms = known.into_keys().collect();
    let image = shown.image.ok_or_else(|| {
        ApiError::bad(
            ErrorCode::ManifestInvalid,
            format!("{name} is not an image, or its configuration is not here"),
        )
    })?;
    Ok(Side { name, digest: shown.digest, image, platforms })
}

/// Links to the other platforms that both have.
fn platforms(first: &Side, second: &Side) -> Markup {
    let shown = first.image.platform.as_deref();
    let both: Vec<_> = first.platforms.intersection(&second.platforms).collect();
    let path = |platform: &str| {
        let names = (first.name.to_string(), second.name.to_string());
        with_query("/compare", &[("from", &names.0), ("to", &names.1), ("platform", platform)])
    };
    html! {
        @if both.len() > 1 {
            p { "Platform:"
                @for platform in both {
                    " " @if Some(platform.as_str()) == shown { strong { (platform) } }
                    @else { a href=(path(platform)) { (platform) } }
                }
            }
        }
    }
}

fn layers(first: &Side, second: &Side) -> Markup {
    let of =
        |side: &Side| side.image.steps.iter().filter_map(|step| step.layer.clone()).collect::<BTreeSet<_>>();
    let (left, right) = (of(first), of(second));
    let bytes = |steps: &[Step], keep: &dyn Fn(&Digest) -> bool| -> u64 {
        steps.iter().filter(|step| step.layer.as_ref().is_some_and(keep)).filter_map(|step| step.size).sum()
    };
    let shared = bytes(&second.image.steps, &|layer| left.contains(layer));
    let only = |side: &Side, other: &BTreeSet<Digest>| {
        let steps = side.image.steps.iter();
        let steps: Vec<_> =
            steps.filter(|step| step.layer.as_ref().is_some_and(|layer| !other.contains(layer))).collect();
        html! {
            section {
                h2 { "Only in " (side.name) }
                p class="faint" { (size(bytes(&side.image.steps, &|layer| !other.contains(layer)))) }
                @if steps.is_empty() { p { "No layer" } } @else {
                    table { tbody {
                        @for step in steps {
                            tr {
                                td { @if step.command.is_empty() { "not recorded" } @else { code { (step.command) } } }
                                td class="number" { (size(step.size.unwrap_or_default())) }
                            }
                        }
                    } }
                }
            }
        }
    };
    html! {
        p { "Both have " (count(left.intersection(&right).count() as u64, "layer")) " of " (size(shared)) "." }
        div class="split" { (only(first, &right)) (only(second, &left)) }
    }
}

/// What differs in the configuration.
fn settings(first: &ImageConfiguration, second: &ImageConfiguration) -> Markup {
    let labels = |image: &ImageConfiguration| -> Vec<String> {
        image.labels.iter().map(|(name, value)| format!("{name}={value}")).collect()
    };
    let one = |text: &str| vec![text.to_owned()];
    let rows = [
        ("Entrypoint", one(&first.entrypoint.join(" ")), one(&second.entrypoint.join(" "))),
        ("Command", one(&first.command.join(" ")), one(&second.command.join(" "))),
        ("User", one(&first.user), one(&second.user)),
        ("Directory", one(&first.working_directory), one(&second.working_directory)),
        ("Ports", first.ports.clone(), second.ports.clone()),
        ("Environment", first.environment.clone(), second.environment.clone()),
        ("Labels", labels(first), labels(second)),
    ];
    let differing: Vec<_> = rows.iter().filter(|(_, left, right)| left != right).collect();
    let without = |values: &[String], others: &[String]| {
        let kept = values.iter().filter(|value| !value.is_empty() && !others.contains(value));
        kept.cloned().collect::<Vec<_>>()
    };
    html! {
        h2 { "Configuration" }
        @if differing.is_empty() { p { "There is no difference." } } @else {
            table { tbody {
                @for (name, left, right) in differing {
                    tr {
                        th scope="row" class="short" { (name) }
                        td {
                            @for value in without(left, right) { div class="minus" { code { "− " (value) } } }
                            @for value in without(right, left) { div class="plus" { code { "+ " (value) } } }
                        }
                    }
                }
            } }
        }
    }
}
