//! What all pages have in common.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::query::encode_into;
use dockless_common::readable::{count, date};
use dockless_oci::{Digest, RepositoryName};
use dockless_registry::{Completeness, Freshness};
use http::{Response, StatusCode};
use maud::{DOCTYPE, Markup, PreEscaped, html};

use super::{Visit, certificate, form, navigation, problems};

pub(super) const STYLE: &str = include_str!("style.css");
pub(super) const ICON: &str = include_str!("icon.svg");
pub(super) const SCRIPT: &str = include_str!("live.js");

/// The addresses of the stylesheet, the icon and the script. They change with the content, which browsers keep.
static ADDRESSES: LazyLock<[String; 3]> = LazyLock::new(|| {
    let address = |path: &str, text: &str| format!("{path}?{}", &Digest::sha256(text.as_bytes()).hex()[..12]);
    [address("/style.css", STYLE), address("/icon.svg", ICON), address("/live.js", SCRIPT)]
});

/// The script of every page. It is part of the page, so that the content security policy can allow it by its hash.
const PAGE_SCRIPT: &str = include_str!("page.js");

static PAGE_SCRIPT_HASH: LazyLock<String> =
    LazyLock::new(|| STANDARD.encode(Vec::from_iter(Digest::sha256(PAGE_SCRIPT.as_bytes()).bytes())));

/// A page loads the stylesheet and the icon, runs [`PAGE_SCRIPT`], and sends forms to this node only. One that `is_live`
/// also loads [`live_script`], which loads the page again.
pub(super) fn security_policy(is_live: bool) -> String {
    let live = if is_live { " 'self'; connect-src 'self'" } else { "" };
    format!(
        "default-src 'none'; style-src 'self'; img-src 'self'; script-src 'sha256-{}'{live}; form-action 'self'; \
         base-uri 'none'; frame-ancestors 'none'",
        *PAGE_SCRIPT_HASH
    )
}

/// A whole page.
pub(super) fn page(visit: &Visit<'_>, title: &str, content: &Markup) -> Markup {
    let [style, icon, _] = &*ADDRESSES;
    let query = visit.call.query.get("q").filter(|_| visit.path == "/").unwrap_or_default();
    let whole = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) " - " (visit.host) }
                link rel="stylesheet" href=(style);
                link rel="icon" href=(icon);
            }
            body {
                a class="skip" href="#content" { "Skip to the content" }
                header class="top" {
                    a class="brand" href="/" { img src=(icon) alt="" width="24" height="24"; (visit.host) }
                    form class="search" role="search" action="/" {
                        input type="search" name="q" value=(query) placeholder="Name, tag, digest or CVE"
                            aria-label="Search by name, tag, digest or vulnerability";
                        button { "Search" }
                    }
                    (account(visit))
                }
                (navigation::places(visit))
                (navigation::beside(visit, html! {
                    main id="content" { (problems::banner(visit)) (form::outcome(visit, content)) (content) }
                }))
                (certificate::footer(visit))
                script { (PreEscaped(PAGE_SCRIPT)) }
            }
        }
    };
    visit.prefix.add_to_page(whole)
}

/// A bar as long as the part that `value` is of `whole`. Attributes of SVG, because the content security policy forbids
/// styles.
pub(super) fn bar(value: u64, whole: u64) -> Markup {
    let width = u128::from(value) * 100 / u128::from(whole.max(1));
    html! {
        svg class="bar" aria-hidden="true" { rect width={ (width.clamp(1, 100)) "%" } height="4" fill="currentColor" {} }
    }
}

/// How long ago something was; after a month, its day.
pub(super) fn ago(visit: &Visit<'_>, at_ms: u64) -> Markup {
    let (exact, minutes) = (date(at_ms), visit.call.runtime.clock.unix_ms().saturating_sub(at_ms) / 60_000);
    let text = match minutes {
        0 => "just now".to_owned(),
        1..60 => format!("{} ago", count(minutes, "minute")),
        60..1_440 => format!("{} ago", count(minutes / 60, "hour")),
        1_440..43_200 => format!("{} ago", count(minutes / 1_440, "day")),
        _ => exact.split(' ').next().unwrap_or_default().to_owned(),
    };
    html! { time datetime={ (exact) "Z" } title={ (exact) " UTC" } { (text) } }
}

/// When an account was last used.
pub(super) fn last_use(visit: &Visit<'_>, at_ms: Option<&u64>) -> Markup {
    html! {
        span class="unit" { "last use: " }
        @match at_ms { Some(at_ms) => (ago(visit, *at_ms)), None => span class="faint" { "none recorded" } }
    }
}

/// The user behind a push, below its time.
pub(super) fn by(user: Option<&str>) -> Markup {
    html! { @if let Some(user) = user { " " span class="by name" { "by " (user) } } }
}

/// The script that keeps a page up to date.
pub(super) fn live_script() -> Markup {
    html! { script src=(ADDRESSES[2]) defer {} }
}

fn account(visit: &Visit<'_>) -> Markup {
    html! {
        @if visit.access().required() {
            nav aria-label="Account" {
                @if let Some(user) = visit.call.caller.user() {
                    @if visit.access().accounts().is_some() {
                        @if !visit.call.caller.is_administrator() { a href="/organisations" { "Organisations" } }
                        a href="/account" { (user) }
                    } @else {
                        span { (user) }
                    }
                    form method="post" action="/logout" { button class="plain" { "Log out" } }
                } @else {
                    a href=(super::login::path(visit)) { "Log in" }
                }
            }
        }
    }
}

/// The page for an error. What the caller may not see looks like what does not exist.
pub(super) fn error(visit: &Visit<'_>, error: ApiError) -> Response<ResponseBody> {
    let hidden = matches!(error.status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
    let reading = matches!(*visit.call.method, http::Method::GET | http::Method::HEAD);
    let (status, message) = match error.status {
        status if (hidden && reading) || status == StatusCode::NOT_FOUND => {
            (StatusCode::NOT_FOUND, "It does not exist, or you may not see it.".to_owned())
        }
        status => (status, error.body.errors.first().map(|first| first.message.clone()).unwrap_or_default()),
    };
    let title = if status == StatusCode::NOT_FOUND { "Not found" } else { "That did not work" };
    let content = html! {
        h1 { (title) }
        p { (message) }
        @if visit.access().required() && visit.call.caller.user().is_none() {
            p { a href=(super::login::path(visit)) { "Log in" } " to see more." }
        }
        p { a href="/" { "All repositories" } }
    };
    let mut response = super::html(status, page(visit, title, &content));
    // Of the headers of the error, a browser needs only this one: a challenge would make it ask for a password.
    let again = error.headers.into_iter().filter(|(name, _)| *name == http::header::RETRY_AFTER);
    response.headers_mut().extend(again);
    response
}

/// A link to an address that a pusher or a scanner chose; only text unless it is one of the web.
pub(super) fn external(address: &str, text: &str) -> Markup {
    let is_web = address.starts_with("https://") || address.starts_with("http://");
    html! { @if is_web { a href=(address) rel="nofollow noreferrer" { (text) } } @else { (text) } }
}

/// The page of a repository.
pub(super) fn repository_path(name: &RepositoryName) -> String {
    format!("/repositories/{name}")
}

pub(super) fn with_query(path: &str, pairs: &[(&str, &str)]) -> String {
    let mut target = path.to_owned();
    for (position, (name, value)) in pairs.iter().enumerate() {
        target.push(if position == 0 { '?' } else { '&' });
        target.push_str(name);
        target.push('=');
        encode_into(&mut target, value);
    }
    target
}

/// The users or organisations on one page.
pub(super) const ACCOUNTS_MAX: usize = 1_000;

/// Cuts a list of accounts to one page. Returns the link to the next page, if the list was longer.
pub(super) fn cut_accounts<T>(path: &str, accounts: &mut Vec<(String, T)>) -> Markup {
    let has_more = accounts.len() > ACCOUNTS_MAX;
    accounts.truncate(ACCOUNTS_MAX);
    html! {
        @if has_more {
            @let last = &accounts[ACCOUNTS_MAX - 1].0;
            p class="more" { a class="button" rel="next" href=(with_query(path, &[("after", last)])) { "More" } }
        }
    }
}

/// The first digits of a digest, enough to tell images apart.
pub(super) fn short(digest: &Digest) -> &str {
    &digest.hex()[..12]
}

/// A note above a list that may lack entries. A person can use the rest, so the page does not fail.
pub(super) fn list_gap(completeness: &Completeness) -> Markup {
    html! {
        @if *completeness != Ok(Freshness::Current) {
            p class="note bad" role="status" { "This list may be incomplete: members of the swarm that may have more do not answer." }
        }
    }
}
