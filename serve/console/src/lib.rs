//! The web console: pages for browsers, written on the server. They work without scripts.

mod account;
mod activity;
mod audit;
mod bin;
mod certificate;
mod commands;
mod compare;
mod delete;
mod disk;
mod files;
mod filters;
mod form;
mod frame;
mod history;
mod image;
mod login;
mod navigation;
mod nodes;
mod openid;
mod organisations;
mod overview;
mod prefix;
mod problems;
mod question;
mod replication;
mod repositories;
mod repository;
mod retention;
mod rollout;
mod rules;
mod running;
mod scans;
mod session;
mod settings;
mod state;
mod tags;
mod trust;
mod untagged;
mod users;
mod volumes;
mod vulnerable;

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use dockless_admin::Node;
use dockless_admin::permission::permit;
use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::connection::Scheme;
use dockless_common::connection::proxy::RequestOrigin;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_common::reply;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_registry::access::{Access, Accounts};
use dockless_rest::node::RegistryProblems;
use dockless_rest::operations::{Request, Typed};
use dockless_runtime::BoxFuture;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use maud::Markup;

pub use form::SentForm;
pub use prefix::PathPrefix;
pub use session::caller;

/// The largest form: names and a password.
const FORM_BYTES_MAX: usize = 64 << 10;

/// The largest form that is kept for a user whose session has ended. Anybody can send one.
const KEPT_FORM_BYTES_MAX: usize = 256 << 10;

/// A page of the console.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Page {
    Repositories,
    Repository(RepositoryName),
    Image(ImageName),
    Files(ImageName),
    Scans(ImageName),
    History(ImageName),
    Compare,
    Delete,
    Bin,
    Retention,
    Activity,
    Disk,
    Volumes,
    Vulnerable,
    State,
    Certificate,
    Nodes,
    Settings,
    /// The rules of an organisation, or else of administrators; with a kind, the form for one.
    Rules(Option<String>, Option<String>),
    Audit,
    Problems,
    Untagged(RepositoryName),
    Login,
    Logout,
    BeginOpenId,
    FinishOpenId,
    Account,
    Users,
    Organisations,
    Organisation(String),
    Style,
    Icon,
    Script,
}

impl Page {
    /// The repository that its path names.
    #[must_use]
    pub fn repository(&self) -> Option<&RepositoryName> {
        match self {
            Self::Repository(name) | Self::Untagged(name) => Some(name),
            Self::Image(name) | Self::Files(name) | Self::Scans(name) | Self::History(name) => {
                Some(&name.repository)
            }
            _ => None,
        }
    }

    /// The organisation that its path names.
    #[must_use]
    pub fn organisation(&self) -> Option<&str> {
        match self {
            Self::Organisation(name) | Self::Rules(Some(name), _) => Some(name),
            _ => None,
        }
    }
}

/// The name of an image in this registry: `team/app:1.0` or `team/app@sha256:...`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageName {
    pub(crate) repository: RepositoryName,
    pub(crate) reference: Reference,
}

impl ImageName {
    fn tagged(repository: &RepositoryName, tag: &Tag) -> Self {
        Self { repository: repository.clone(), reference: Reference::Tag(tag.clone()) }
    }

    fn by_digest(repository: &RepositoryName, digest: &Digest) -> Self {
        Self { repository: repository.clone(), reference: Reference::Digest(digest.clone()) }
    }

    /// The page of the image.
    fn path(&self) -> String {
        format!("/images/{self}")
    }
}

impl fmt::Display for ImageName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if matches!(self.reference, Reference::Tag(_)) { ':' } else { '@' };
        write!(f, "{}{separator}{}", self.repository, self.reference.as_str())
    }
}

impl FromStr for ImageName {
    type Err = ();

    /// Reads a name with a tag or digest; `latest` if it has neither.
    fn from_str(text: &str) -> Result<Self, ()> {
        let (name, reference) = match (text.split_once('@'), text.split_once(':')) {
            (Some((name, digest)), _) => (name, Reference::Digest(Digest::parse(digest).map_err(drop)?)),
            (None, Some((name, tag))) => (name, Reference::Tag(Tag::parse(tag).map_err(drop)?)),
            (None, None) => (text, Reference::Tag(Tag::parse("latest").map_err(drop)?)),
        };
        Ok(Self { repository: RepositoryName::parse(name).map_err(drop)?, reference })
    }
}

/// The page at a path, which may begin with the prefix. Registry clients, which do not ask for HTML, get none at `/`.
pub fn page(path: &str, parts: &Parts, prefix: &PathPrefix) -> Option<Page> {
    prefix.strip(path).and_then(|rest| page_at(rest, parts)).or_else(|| page_at(path, parts))
}

fn page_at(path: &str, parts: &Parts) -> Option<Page> {
    Some(match path {
        "/" if wants_html(&parts.method, &parts.headers) => Page::Repositories,
        "/compare" => Page::Compare,
        "/delete" => Page::Delete,
        bin::PATH => Page::Bin,
        "/retention" => Page::Retention,
        "/activity" => Page::Activity,
        "/disk" => Page::Disk,
        "/volumes" => Page::Volumes,
        vulnerable::PATH => Page::Vulnerable,
        state::PATH => Page::State,
        certificate::PATH => Page::Certificate,
        "/nodes" => Page::Nodes,
        "/settings" => Page::Settings,
        "/rules" => Page::Rules(None, None),
        audit::PATH => Page::Audit,
        problems::PATH => Page::Problems,
        "/login" => Page::Login,
        "/logout" => Page::Logout,
        "/login/openid" => Page::BeginOpenId,
        openid::CALLBACK => Page::FinishOpenId,
        "/account" => Page::Account,
        "/users" => Page::Users,
        "/organisations" => Page::Organisations,
        "/style.css" => Page::Style,
        "/icon.svg" => Page::Icon,
        "/live.js" => Page::Script,
        _ => {
            let (kind, name) = path.strip_prefix('/')?.split_once('/')?;
            match kind {
                "images" => Page::Image(name.parse().ok()?),
                "files" => Page::Files(name.parse().ok()?),
                "scans" => Page::Scans(name.parse().ok()?),
                "history" => Page::History(name.parse().ok()?),
                "repositories" => Page::Repository(RepositoryName::parse(name).ok()?),
                "untagged" => Page::Untagged(RepositoryName::parse(name).ok()?),
                "rules" => Page::Rules(None, Some(name.to_owned())),
                "organisations" => match name.split('/').collect::<Vec<_>>()[..] {
                    [name, "rules"] => Page::Rules(Some(name.to_owned()), None),
                    [name, "rules", kind] => Page::Rules(Some(name.to_owned()), Some(kind.to_owned())),
                    _ => Page::Organisation(name.to_owned()),
                },
                _ => return None,
            }
        }
    })
}

fn wants_html(method: &Method, headers: &HeaderMap) -> bool {
    let values = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let mut types =
        values.flat_map(|value| value.split(',')).map(|part| part.split(';').next().unwrap_or(""));
    (*method == Method::GET || *method == Method::HEAD)
        && types.any(|media_type| media_type.trim().eq_ignore_ascii_case("text/html"))
}

/// A request for a page.
pub struct Visit<'a> {
    /// The request and its caller.
    pub call: Call<'a>,
    /// The state of the node.
    pub node: Node<'a>,
    /// The path of the request.
    pub path: &'a str,
    /// What a proxy puts in front of all paths.
    pub prefix: PathPrefix,
    /// The name of the registry for clients.
    pub host: String,
    /// Whether the browser uses TLS.
    pub scheme: Scheme,
    /// For the note above the page; [`answer`] fills it in.
    pub problems: RegistryProblems,
    /// Whether the caller may see a volume; [`answer`] fills it in.
    pub has_volumes: bool,
    /// The form of the request; [`answer`] fills it in.
    pub sent: SentForm,
}

impl Visit<'_> {
    fn access(&self) -> &Access {
        self.call.access
    }

    fn accounts(&self) -> Result<&Accounts, ApiError> {
        self.access().accounts().ok_or_else(ApiError::no_accounts)
    }

    /// Checks that the caller may do what this request of the REST API does.
    async fn permit<O: Typed>(&self, request: Request<O>) -> Result<(), ApiError> {
        permit(&self.call, request).await
    }

    /// The name of the user who is logged in.
    fn user(&self) -> Result<&str, ApiError> {
        self.call.caller.user().ok_or_else(|| self.call.challenge())
    }

    /// The fields of a sent form.
    async fn form(&mut self) -> Result<Query, ApiError> {
        self.form_of(FORM_BYTES_MAX).await
    }

    /// The fields of a sent form of at most this size.
    async fn form_of(&mut self, bytes_max: usize) -> Result<Query, ApiError> {
        if let Some(form) = &self.sent.fields {
            return Ok(form.clone());
        }
        let bytes = self.call.body.collect(bytes_max).await?;
        self.sent.fields = std::str::from_utf8(&bytes).ok().and_then(|text| Query::parse(text).ok());
        let form = self.sent.fields.clone();
        form.ok_or_else(|| ApiError::bad(dockless_oci::ErrorCode::Unsupported, "the body is not a form"))
    }
}

/// How browsers and clients reach this registry: by its public URL, or as this request came.
pub fn address(public_url: Option<&str>, origin: &RequestOrigin) -> (Scheme, String) {
    match public_url.and_then(|url| url.split_once("://")) {
        Some((scheme, host)) => {
            let scheme = if scheme == "https" { Scheme::Https } else { Scheme::Http };
            (scheme, host.trim_end_matches('/').to_owned())
        }
        None => (origin.scheme, origin.host.clone().unwrap_or_else(|| "this registry".to_owned())),
    }
}

/// Answers a request for a page. Errors become pages as well.
/// `unchecked` says why the browser's session cannot be checked now; it can still log out, or in as somebody else.
pub fn answer(
    mut visit: Visit<'_>,
    page: Page,
    unchecked: Option<ApiError>,
) -> BoxFuture<'_, Response<ResponseBody>> {
    Box::pin(async move {
        visit.path = visit.prefix.strip(visit.path).unwrap_or(visit.path);
        // Image names have no room for the path of the public URL.
        visit.host.truncate(visit.host.find('/').unwrap_or(visit.host.len()));
        let is_for_login =
            matches!(page, Page::Login | Page::Logout | Page::BeginOpenId | Page::FinishOpenId);
        let is_asset = matches!(page, Page::Style | Page::Icon | Page::Script);
        if !is_asset {
            visit.problems = Box::pin(problems::for_banner(&visit)).await;
            visit.has_volumes = Box::pin(volumes::exist(&visit)).await;
        }
        let answer = match unchecked {
            Some(error) if !is_for_login && !is_asset => Err(error),
            _ => try_answer(&mut visit, page.clone()).await,
        };
        let mut response = match answer {
            Ok(response) => response,
            Err(error) if *visit.call.method == Method::POST && !is_for_login => {
                Box::pin(refuse_form(&mut visit, &page, error)).await
            }
            Err(error) => frame::error(&visit, error),
        };
        if !is_asset {
            form::Done::forget(&visit, &mut response);
        }
        visit.prefix.add_to_headers(response.headers_mut());
        response
    })
}

/// Answers a form that has failed, and keeps what was typed where that helps.
async fn refuse_form(visit: &mut Visit<'_>, page: &Page, error: ApiError) -> Response<ResponseBody> {
    let is_refused = [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN].contains(&error.status);
    if is_refused
        && visit.access().required()
        && visit.call.caller.user().is_none()
        && let Ok(sent) = visit.form_of(KEPT_FORM_BYTES_MAX).await
    {
        return form::keep_for_login(visit, &sent, error.status);
    }
    if !visit.sent.refuse(&error) {
        return frame::error(visit, error);
    }
    let again = match page {
        Page::Account => account::show(visit).await,
        Page::Users => users::show(visit).await,
        Page::Organisations => organisations::list(visit).await,
        Page::Organisation(name) => organisations::show(visit, name).await,
        Page::Image(name) => Box::pin(image::show(visit, name)).await,
        _ => Err(ApiError::no_such_endpoint()),
    };
    let Ok(mut response) = again else {
        visit.sent = SentForm::default();
        return frame::error(visit, error);
    };
    *response.status_mut() = error.status;
    response
}

async fn try_answer(visit: &mut Visit<'_>, page: Page) -> Result<Response<ResponseBody>, ApiError> {
    let reading = *visit.call.method == Method::GET || *visit.call.method == Method::HEAD;
    let sent = *visit.call.method == Method::POST;
    match page {
        Page::Login if sent => login::send(visit).await,
        Page::Logout if sent => Ok(login::end(visit).await),
        Page::Retention if sent => retention::send(visit).await,
        Page::Settings if sent => Box::pin(settings::send(visit)).await,
        Page::Rules(name, Some(kind)) if sent => {
            Box::pin(rules::form::send(visit, rules::Scope(name.as_deref()), &kind)).await
        }
        Page::Disk if sent => Box::pin(disk::send(visit)).await,
        Page::Image(name) if sent => Box::pin(image::send(visit, &name)).await,
        Page::Delete if sent => delete::send(visit).await,
        Page::Bin if sent => Box::pin(bin::send(visit)).await,
        Page::Account if sent => account::send(visit).await,
        Page::Users if sent => users::send(visit).await,
        Page::Organisations if sent => organisations::add(visit).await,
        Page::Organisation(name) if sent => organisations::send(visit, &name).await,
        Page::Repository(name) if sent => repository::send(visit, &name).await,
        Page::Scans(name) if sent => Box::pin(scans::send(visit, &name)).await,
        Page::History(name) if sent => Box::pin(history::send(visit, &name)).await,
        Page::Logout => Err(ApiError::wrong_method("POST")),
        _ if !reading => Err(ApiError::wrong_method("GET, HEAD")),
        Page::Style => Ok(asset("text/css; charset=utf-8", frame::STYLE)),
        Page::Icon => Ok(asset("image/svg+xml", frame::ICON)),
        Page::Script => Ok(asset("text/javascript; charset=utf-8", frame::SCRIPT)),
        Page::Retention => retention::show(visit).await,
        Page::Activity => activity::show(visit).await,
        Page::Disk => disk::show(visit).await,
        Page::Volumes => volumes::show(visit).await,
        Page::Settings => settings::show(visit).await,
        Page::Rules(name, None) => Box::pin(rules::show(visit, rules::Scope(name.as_deref()))).await,
        Page::Rules(name, Some(kind)) => {
            Box::pin(rules::form::show(visit, rules::Scope(name.as_deref()), &kind)).await
        }
        Page::Audit => Box::pin(audit::show(visit)).await,
        Page::Problems => Box::pin(problems::show(visit)).await,
        Page::Untagged(name) => Box::pin(untagged::show(visit, &name)).await,
        Page::Vulnerable => Box::pin(vulnerable::show(visit)).await,
        Page::State => Box::pin(state::show(visit)).await,
        Page::Certificate => certificate::show(visit),
        Page::Nodes => nodes::show(visit).await,
        Page::Repositories => Box::pin(repositories::show(visit)).await,
        Page::Repository(name) => Box::pin(repository::show(visit, &name)).await,
        Page::Image(name) => Box::pin(image::show(visit, &name)).await,
        Page::Scans(name) => Box::pin(scans::show(visit, &name)).await,
        Page::Files(name) => Box::pin(files::show(visit, &name)).await,
        Page::History(name) => Box::pin(history::show(visit, &name)).await,
        Page::Compare => Box::pin(compare::show(visit)).await,
        Page::Delete => Box::pin(delete::ask(visit)).await,
        Page::Bin => Box::pin(bin::show(visit)).await,
        Page::Login => Ok(login::show(visit).await),
        Page::BeginOpenId => openid::begin(visit).await,
        Page::FinishOpenId => Ok(openid::finish(visit).await),
        Page::Account => account::show(visit).await,
        Page::Users => users::show(visit).await,
        Page::Organisations => organisations::list(visit).await,
        Page::Organisation(name) => organisations::show(visit, &name).await,
    }
}

/// A page as a response. It is written for one caller, so it is not stored.
fn html(status: StatusCode, markup: Markup) -> Response<ResponseBody> {
    let mut response = reply::content(status, "text/html; charset=utf-8", Bytes::from(markup.into_string()));
    let headers = response.headers_mut();
    reply::set(headers, header::CONTENT_SECURITY_POLICY, &frame::security_policy(false));
    headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(header::VARY, HeaderValue::from_static("Accept, Cookie"));
    response
}

/// A file of the program. Its address has its digest, so browsers may keep it.
fn asset(content_type: &str, text: &'static str) -> Response<ResponseBody> {
    let mut response = reply::content(StatusCode::OK, content_type, Bytes::from_static(text.as_bytes()));
    response.headers_mut().insert(header::CACHE_CONTROL, reply::immutable(false));
    response
}

/// Sends the browser to another page, after a form.
fn see_other(path: &str) -> Response<ResponseBody> {
    let mut response = reply::empty(StatusCode::SEE_OTHER);
    reply::set(response.headers_mut(), header::LOCATION, path);
    reply::set(response.headers_mut(), header::CACHE_CONTROL, "no-store");
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_names_are_read_and_written() {
        let digest = format!("a/b@{}", Digest::sha256(b"x"));
        for (text, expected) in [("a/b:v1", "a/b:v1"), ("a", "a:latest"), (&digest, &digest)] {
            assert_eq!(text.parse::<ImageName>().unwrap().to_string(), expected);
        }
        for text in ["", "A", "a:", "a@x", "a:b/c", "a@"] {
            assert!(text.parse::<ImageName>().is_err(), "{text}");
        }
    }
}
