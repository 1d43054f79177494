//! The images that have a vulnerability or package, as a page and as a file.

use std::time::Duration;

use dockless_admin::vulnerable::find;
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::readable::count;
use dockless_common::reply;
use dockless_common::visible::{Form, escaped};
use dockless_registry::Error;
use dockless_registry::scans::offered_scans;
use dockless_rest::operations as op;
use dockless_rest::scans::{Finding, Vulnerable};
use http::{Response, StatusCode, header};
use maud::{Markup, html};

use super::frame::{external, page, short, with_query};
use super::{ImageName, Visit, html as respond, scans};

pub(super) const PATH: &str = "/vulnerabilities";

/// How the ids of the common databases begin.
const ID_PREFIXES: [&str; 2] = ["CVE-", "GHSA-"];

/// How long a file may take. Browsers and proxies give up after a minute.
const FILE_TIME_MAX: Duration = Duration::from_secs(45);

/// The size of a file, which is held in memory.
const FILE_BYTES_MAX: usize = 50 << 20;

pub(super) fn path(sought: &str) -> String {
    with_query(PATH, &[("q", sought)])
}

/// Whether a search is for a vulnerability. Names of repositories have no capitals.
pub(super) fn is_id(text: &str) -> bool {
    ID_PREFIXES.iter().any(|prefix| text.starts_with(prefix))
}

/// Whether this node or another member scans images.
pub(super) fn has_scanner(visit: &Visit<'_>) -> bool {
    let registry = visit.call.registry;
    !registry.settings().scans.is_empty() || !offered_scans(&registry.jobs().workers()).is_empty()
}

pub(super) async fn show(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    visit.permit(op::FindVulnerable::at()).await?;
    let query = &visit.call.query;
    if query.get("format") == Some("csv") {
        return file(visit).await;
    }
    let sought = query.get("q").unwrap_or_default().trim();
    let found = if sought.is_empty() { None } else { Some(find(&visit.call, query.get("after")).await?) };
    let content = html! {
        h1 { "Vulnerable images" }
        form class="filters heading" action=(PATH) {
            label { "Id or package" input name="q" value=(sought) required autocomplete="off"; }
            label { input type="checkbox" name="running" value="true" checked[query.get("running") == Some("true")]; " Only images that run" }
            button { "Search" }
        }
        @if let Some(found) = &found { (results(visit, found)) }
    };
    Ok(respond(StatusCode::OK, page(visit, "Vulnerable images", &content)))
}

fn results(visit: &Visit<'_>, found: &Vulnerable) -> Markup {
    let link = |changed| format!("{PATH}?{}", visit.call.query.with(&[changed]));
    html! {
        @for gap in &found.gaps { p class="note bad name" role="status" { "Not searched: " (gap) } }
        p {
            (count(found.findings.len() as u64, "finding")) " in the scans of " (count(found.searched, "image")) ". "
            @if found.unscanned > 0 {
                "The vulnerabilities of " (count(found.unscanned, "further image")) " are unknown, for lack of a scan. "
            }
            @if found.next.is_some() { "Not all images have been searched yet. " }
            a href=(link(("format", "csv"))) { "Export all as CSV" }
        }
        @if !found.findings.is_empty() {
            table class="cards" {
                thead { tr { @for title in ["Image", "Vulnerability", "Package", "Fixed in"] { th scope="col" { (title) } } } }
                tbody { @for finding in &found.findings { (row(finding)) } }
            }
        }
        @if let Some(next) = &found.next {
            p class="more" { a class="button" rel="next" href=(link(("after", next))) { "More" } }
        }
    }
}

fn row(Finding { repository, tags, digest, platform, vulnerability, running }: &Finding) -> Markup {
    let severity = vulnerability.severity.as_str();
    html! {
        tr {
            th scope="row" {
                (repository)
                @for tag in tags { " " a class="tag" href=(scans::path(&ImageName::tagged(repository, tag))) { (tag) } }
                @if tags.is_empty() { " " a href=(scans::path(&ImageName::by_digest(repository, digest))) { code { (short(digest)) } } }
                @if let Some(platform) = platform { div class="second" { (platform) } }
                @if let Some(machines) = running.in_words() {
                    div class="second" { a href={ (ImageName::by_digest(repository, digest).path()) "#running" } { (machines) } }
                }
            }
            td {
                (external(vulnerability.url.as_deref().unwrap_or_default(), &vulnerability.id))
                " " span class={ "badge " (severity) } { (severity) }
            }
            td class="name" { (vulnerability.package) " " code class="faint" { (vulnerability.installed) } }
            td {
                @match &vulnerability.fixed {
                    Some(version) => { span class="unit" { "fixed in " } code { (version) } },
                    None => span class="faint" { "no fix" },
                }
            }
        }
    }
}

/// All findings, or an error: a file cannot say that it is incomplete.
async fn file(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let clock = &visit.call.runtime.clock;
    let until = clock.monotonic() + FILE_TIME_MAX;
    let mut all = find(&visit.call, None).await?;
    let mut csv = Vulnerable::CSV_HEADER.to_owned() + &all.csv_rows();
    while let Some(after) = all.next.take() {
        if clock.monotonic() > until || csv.len() > FILE_BYTES_MAX {
            let why = "the list is too long for a browser: run `dockless vulnerable --csv`";
            return Err(Error::Unavailable(why.to_owned()).into());
        }
        let page = find(&visit.call, Some(&after)).await?;
        csv.push_str(&page.csv_rows());
        all.add_totals(page);
    }
    if let Some(gap) = all.gaps.first() {
        return Err(Error::Unavailable(format!("not all images could be searched: {gap}")).into());
    }
    let mut response = reply::content(
        StatusCode::OK,
        "text/csv; charset=utf-8",
        escaped(&csv, Form::Lines).into_owned().into(),
    );
    reply::set(
        response.headers_mut(),
        header::CONTENT_DISPOSITION,
        "attachment; filename=\"vulnerable-images.csv\"",
    );
    reply::set(response.headers_mut(), header::CACHE_CONTROL, "no-store");
    Ok(response)
}
