//! The table of a repository's tags: one row for each image.

use std::collections::HashMap;

use dockless_admin::inspect::{Summary, summary};
use dockless_admin::repositories::is_immutable;
use dockless_admin::running::machines_of;
use dockless_common::error::ApiError;
use dockless_common::readable::size;
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_registry::kind::IMAGE;
use dockless_registry::scans::ScanSummary;
use dockless_registry::{
    Error, ImageSummary, Page, Registry, RepositoryView, TrustReport, signature_subject,
};
use maud::{Markup, html};

use super::frame::{ago, by, list_gap, repository_path, short, with_query};
use super::image::UNKNOWN_PLATFORM;
use super::repository::may_delete;
use super::{ImageName, Visit, overview, running, scans, trust};

/// Images on one page.
pub(super) const ROWS_MAX: usize = 50;

/// The tags that are read to fill a page, and those that are read of one image.
const READ_MAX: usize = 5_000;

/// The tags of a row that are visible at once, and after unfolding. The filter finds the others.
const VISIBLE_MAX: usize = 8;
const UNFOLDED_MAX: usize = 100;

/// The platforms that a row names.
const PLATFORMS_MAX: usize = 4;

/// An image and its tags.
struct Image {
    /// `None` for a tag that only a source has.
    digest: Option<Digest>,
    /// With the time of their push or 0. Those that the filter finds come first, and the newest among them.
    tags: Vec<(u64, Tag)>,
}

struct Row {
    image: Image,
    figures: ImageSummary,
    facts: Option<Facts>,
    /// Who pushed its first tag.
    user: Option<String>,
    /// The number of machines on which it runs.
    machines: usize,
}

/// What this node knows of an image that it has.
struct Facts {
    summary: Summary,
    trust: TrustReport,
}

/// The section with the filter, the table and the link to its next page. With it comes the number of tags without those of
/// signatures, if all were read.
pub(super) async fn section(
    visit: &Visit<'_>,
    name: &RepositoryName,
) -> Result<(Markup, Option<u64>), ApiError> {
    let call = &visit.call;
    let after = call.query.get("after").filter(|after| !after.is_empty());
    let filter = call.query.get("q").unwrap_or_default().trim();
    let contents = call.registry.contents();
    let context = call.context(name);
    let (tags, completeness) = contents.newest_tags(&context, filter, READ_MAX, after).await?.with_gap();
    let tags = contents.shown_page(&call.caller, &context, Some(filter), tags).await?;
    let gap = list_gap(&completeness);
    let is_whole = after.is_none() && filter.is_empty() && tags.next.is_none();
    let total =
        is_whole.then(|| tags.items.iter().filter(|tag| signature_subject(tag).is_none()).count() as u64);
    let read = {
        let ((view, _), filter) = (contents.repository(name).await?.with_gap(), filter.to_ascii_lowercase());
        move || group(&view, tags, &filter)
    };
    let Page { items, next } = call.runtime.blocking("tags by image", read).await.map_err(Error::from)??;
    // A list must not wait for sources, nor download from them.
    let local = call.registry.with_sources(Vec::new());
    let images = items.iter().filter_map(|image| image.digest.clone()).collect();
    let (mut summaries, mut rows) = (contents.summaries(name, &images).await?, Vec::new());
    let pushes =
        items.iter().filter_map(|image| Some((image.tags[0].1.clone(), image.digest.clone()?))).collect();
    let mut users = call.registry.authors().of_tags(name, pushes).await?.into_iter();
    for image in items {
        let mut row = Row { image, figures: ImageSummary::default(), facts: None, user: None, machines: 0 };
        if let Some(digest) = &row.image.digest {
            row.user = users.next().flatten();
            row.machines = machines_of(call, name, digest).await?.machine_count;
            row.figures = summaries.remove(digest).unwrap_or_default();
            row.facts = Box::pin(facts(visit, &local, name, digest)).await?;
        }
        rows.push(row);
    }
    let path = repository_path(name);
    let content = html! {
        div class="row apart" id="tags" {
            h2 { "Tags" }
            form class="search" action={ (path) "#tags" } {
                input name="q" value=(filter) placeholder="Filter tags" aria-label="Filter tags" autocomplete="off";
                button { "Filter" }
            }
        }
        (gap)
        @if rows.is_empty() {
            @if filter.is_empty() { p { "There are no " @if after.is_some() { "more " } "tags." } }
            @else { p { "No tag has “" (filter) "” in its name." } }
        } @else if may_delete(visit, name) && rows.iter().any(|row| row.image.digest.is_some()) {
            form action="/delete" {
                input type="hidden" name="from" value=(name);
                (table(visit, name, &rows, true))
                p { button class="danger" { "Delete selected…" } }
            }
        } @else {
            (table(visit, name, &rows, false))
        }
        @if let Some(next) = &next {
            p class="more" {
                a class="button" rel="next" href={ (with_query(&path, &[("q", filter), ("after", next)])) "#tags" } { "Older" }
            }
        }
    };
    Ok((content, total))
}

/// Groups a page of tags by image. An image is listed where its first tag is, so it is on one page only. Blocks.
fn group(view: &RepositoryView, tags: Page<Tag>, filter: &str) -> Result<Page<Image>, Error> {
    // A signature whose image is not in the repository keeps its row, as it could not be seen otherwise.
    let is_attached = |tag: &Tag| {
        signature_subject(tag).is_some_and(|subject| {
            view.is_here(ReferenceKind::Manifest, &subject) == Ok(true)
                || view.tags_of(&subject, 1).is_ok_and(|tags| !tags.is_empty())
        })
    };
    let (mut items, mut firsts) = (Vec::<Image>::new(), HashMap::<Digest, Tag>::new());
    for tag in tags.items.into_iter().filter(|tag| !is_attached(tag)) {
        let digest = view.tag(&tag)?;
        let mut all = vec![(0, tag.clone())];
        if let Some(digest) = &digest {
            if firsts.get(digest).is_some_and(|first| *first != tag) {
                continue;
            }
            let mut others = view.tags_of(digest, READ_MAX)?;
            others.retain(|other| *other != tag && !is_attached(other));
            let dated = |one: Tag| Ok::<_, Error>((view.tagged_since(&one, digest)?.unwrap_or(0), one));
            all = others.into_iter().chain([tag.clone()]).map(dated).collect::<Result<_, _>>()?;
            all.sort_by_cached_key(|(ms, one)| {
                (one.as_str().to_ascii_lowercase().contains(filter), *ms, one.clone())
            });
            all.reverse();
            firsts.insert(digest.clone(), all[0].1.clone());
        }
        if all[0].1 != tag {
            continue;
        }
        if items.len() == ROWS_MAX {
            let next = items.last().and_then(|last| last.tags.first()).map(|(ms, tag)| format!("{ms}:{tag}"));
            return Ok(Page { items, next });
        }
        items.push(Image { digest, tags: all });
    }
    Ok(Page { items, next: tags.next })
}

async fn facts(
    visit: &Visit<'_>,
    local: &Registry,
    name: &RepositoryName,
    digest: &Digest,
) -> Result<Option<Facts>, ApiError> {
    let context = visit.call.context(name);
    let Some(summary) = summary(local, &visit.call.caller, &context, digest).await? else { return Ok(None) };
    let trust = match local.policy().trust_report(&context, digest).await {
        Err(Error::ManifestUnknown) => return Ok(None),
        report => report?,
    };
    Ok(Some(Facts { summary, trust }))
}

fn table(visit: &Visit<'_>, name: &RepositoryName, rows: &[Row], selects: bool) -> Markup {
    let has_scans = rows.iter().any(|row| row.figures.scan.is_some());
    html! {
        table class="cards tags" {
            thead { tr {
                @if selects { td class="select" {} }
                th scope="col" { "Tags" }
                th scope="col" { "Platforms" }
                @if has_scans { th scope="col" { "Vulnerabilities" } }
                th scope="col" class="number" { "Pulls" }
                th scope="col" class="number" { "Size" }
                th scope="col" { "Pushed" }
                th scope="col" { "Digest" }
            } }
            tbody {
                @for Row { image, figures, facts, user, machines } in rows {
                    @let (pushed_ms, first) = &image.tags[0];
                    @let is_fixed = image.tags.iter().any(|(_, tag)| is_immutable(visit.call.registry, name, tag));
                    tr {
                        @if selects {
                            td class="select" {
                                @if let Some(digest) = image.digest.as_ref().filter(|_| !is_fixed) {
                                    input type="checkbox" name="digest" value=(digest) aria-label={ "Select " (first) };
                                }
                            }
                        }
                        th scope="row" {
                            (links(name, &image.tags))
                            (running::badge(*machines))
                            @if is_fixed { span class="badge" title="It has a tag that can be neither moved nor deleted" { "immutable" } " " }
                            @if let Some(facts) = facts { (trust::mark(&facts.trust)) }
                        }
                        td class="platforms" { @if let Some(facts) = facts { (platforms(&facts.summary)) } @else if image.digest.is_some() { "elsewhere" } }
                        @if has_scans { td { (scans::brief(&ScanSummary { state: figures.scan, vulnerabilities: figures.vulnerabilities.clone(), scans: Vec::new() })) } }
                        td class="number" {
                            @if let Some(digest) = &image.digest {
                                (overview::pulls(visit.call.registry.pull_count(name, Some(digest)).count))
                            }
                        }
                        td class="number" { @if let Some(bytes) = figures.size { (size(bytes)) } }
                        td class="when" { @if *pushed_ms > 0 { (ago(visit, *pushed_ms)) } (by(user.as_deref())) }
                        td class="digest" {
                            @match &image.digest {
                                Some(digest) => a href=(ImageName::by_digest(name, digest).path()) title=(digest) { code { (short(digest)) } },
                                None => "elsewhere",
                            }
                        }
                    }
                }
            }
        }
    }
}

fn links(name: &RepositoryName, tags: &[(u64, Tag)]) -> Markup {
    let link = |tag: &Tag| html! { a class="tag" href=(ImageName::tagged(name, tag).path()) { (tag) } " " };
    html! {
        @for (_, tag) in tags.iter().take(VISIBLE_MAX) { (link(tag)) }
        @if tags.len() > VISIBLE_MAX {
            details {
                summary class="second" { (tags.len() - VISIBLE_MAX) " more" }
                @for (_, tag) in tags.iter().take(UNFOLDED_MAX).skip(VISIBLE_MAX) { (link(tag)) }
                @if tags.len() > UNFOLDED_MAX { div class="second" { "The filter finds the older ones." } }
            }
        }
    }
}

/// The platforms of an image, or else the kind of the artifact.
fn platforms(summary: &Summary) -> Markup {
    let all =
        Vec::from_iter(summary.platforms.iter().map(String::as_str).filter(|one| *one != UNKNOWN_PLATFORM));
    html! {
        @if summary.about.kind == IMAGE {
            @for platform in all.iter().take(PLATFORMS_MAX) { span { (platform) } " " }
            @if all.len() > PLATFORMS_MAX { span title=(all[PLATFORMS_MAX..].join(", ")) { "+" (all.len() - PLATFORMS_MAX) } }
        } @else {
            span class="badge kind" { (summary.about.kind) }
        }
    }
}
