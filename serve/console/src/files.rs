//! The file browser of an image.

use dockless_admin::files::find;
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::readable::{date, size};
use dockless_registry::access::Action;
use dockless_rest::images::{FileList, FileRow};
use http::{Response, StatusCode};
use maud::{Markup, html};

use super::frame::{page, with_query};
use super::{ImageName, Visit, html as respond};

/// The entries of a page, and the bytes of a file that are shown.
const ROWS_MAX: usize = 500;
const SHOWN_BYTES_MAX: u64 = 128 << 10;

/// The page of a file or directory.
pub(super) fn path(name: &ImageName, file: &str) -> String {
    with_query(&format!("/files/{name}"), &[("path", file)])
}

pub(super) async fn show(visit: &Visit<'_>, name: &ImageName) -> Result<Response<ResponseBody>, ApiError> {
    let call = &visit.call;
    call.require(&name.repository, Action::Pull)?;
    let found = find(call, &name.repository, &name.reference).await?;
    if call.query.get("download").is_some() {
        return found.download(call);
    }
    let list = found.list(false, ROWS_MAX, call.query.get("after"))?;
    let file = &list.file;
    let start = if file.kind == "file" { Some(found.start(SHOWN_BYTES_MAX).await?) } else { None };
    let content = html! {
        h1 { "Files of " a href=(name.path()) { (name) } }
        nav aria-label="Path" { p { code {
            a href=(path(name, "/")) { "root" }
            @for (end, _) in file.path.match_indices('/').skip(1).chain([(file.path.len(), "")]) {
                @let above = &file.path[..end];
                @if above != "/" { " / " a href=(path(name, above)) { (last_name(above)) } }
            }
        } } }
        @if file.kind == "directory" { (directory(name, &list)) } @else {
            p class="facts" {
                span { (file.kind) } span { (size(file.size)) } span { code { (file.mode) } }
                span { (file.uid) ":" (file.gid) } span { (date(file.modified_ms)) }
            }
        }
        @if let Some(start) = &start {
            p { a href={ (path(name, &file.path)) "&download=1" } { "Download" } }
            @if start.contains(&0) { p class="faint" { "This is not a text file." } } @else {
                pre { (String::from_utf8_lossy(start)) }
                @if file.size > SHOWN_BYTES_MAX { p class="faint" { "Only the first " (size(SHOWN_BYTES_MAX)) " are shown." } }
            }
        }
    };
    Ok(respond(StatusCode::OK, page(visit, &format!("{} in {name}", file.path), &content)))
}

fn directory(name: &ImageName, list: &FileList) -> Markup {
    let row = |file: &FileRow| {
        html! {
            tr {
                th scope="row" {
                    a href=(path(name, &file.path)) { (last_name(&file.path)) @if file.kind == "directory" { "/" } }
                    @if let Some(target) = &file.target { span class="faint" { " → " (target) } }
                }
                td class="number" { @if file.kind == "file" { (size(file.size)) } }
                td { code { (file.mode) } }
                td { (file.uid) ":" (file.gid) }
            }
        }
    };
    html! {
        @if list.files.is_empty() { p class="faint" { "This directory is empty." } } @else {
            table {
                thead { tr {
                    th scope="col" { "Name" } th scope="col" class="number" { "Size" }
                    th scope="col" { "Mode" } th scope="col" { "Owner" }
                } }
                tbody { @for file in &list.files { (row(file)) } }
            }
        }
        @if let Some(next) = &list.next {
            p { a rel="next" href={ (path(name, &list.file.path)) "&after=" (next) } { "More" } }
        }
    }
}

fn last_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}
