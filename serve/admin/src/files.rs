//! The files of an image, read through the indexes of its layers.

use std::sync::Arc;

use bytes::Bytes;
use dockless_common::body::response::{BlobPart, ResponseBody};
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_oci::{ErrorCode, Reference, RepositoryName};
use dockless_registry::index::{Content, Inode, InodeId, Tree};
use dockless_registry::{Blob, BlobRead, IfUnindexed, ImageRecord, LazyImage, StoreError};
use dockless_rest::images::{FileList, FileRow};
use dockless_runtime::{BoxFuture, async_trait};
use http::{HeaderValue, Response, StatusCode, header};

/// The file that the parameter `path` names.
pub struct Found {
    record: ImageRecord,
    image: LazyImage,
    tree: Arc<Tree>,
    id: InodeId,
    path: String,
}

/// Finds a file for a caller who may pull from the repository. The trust policy applies.
pub fn find<'a>(
    call: &'a Call<'_>,
    repository: &'a RepositoryName,
    reference: &'a Reference,
) -> BoxFuture<'a, Result<Found, ApiError>> {
    Box::pin(async move {
        let (registry, context) = (call.registry, call.context(repository));
        if let Some(encrypted) = registry.encrypted_repository(repository) {
            call.require_plain_text(&encrypted)?;
        }
        let record = call.gate().resolve_image(&context, reference, call.query.get("architecture")).await?;
        if record.is_encrypted() {
            call.require_plain_text(&record.repository)?;
        }
        let image = call.gate().open_image(&context, &record, IfUnindexed::Download).await?;
        let (tree, path) = (image.cached_tree().await?, call.query.get("path").unwrap_or_default());
        let path: String =
            path.split('/').filter(|name| !matches!(*name, "" | ".")).flat_map(|name| ["/", name]).collect();
        let missing = || {
            ApiError::new(
                StatusCode::NOT_FOUND,
                ErrorCode::BlobUnknown,
                format!("the image has no file {path:.300?}"),
            )
        };
        let id = tree.find(path.as_bytes(), true).ok_or_else(missing)?;
        Ok(Found { record, image, tree, id, path })
    })
}

impl Found {
    /// Up to `n` files in the order of their names, each directory before its content if `is_recursive`.
    pub fn list(&self, is_recursive: bool, n: usize, after: Option<&str>) -> Result<FileList, ApiError> {
        let invalid = || {
            ApiError::bad(
                ErrorCode::PaginationNumberInvalid,
                "`after` must be the `next` of the previous page",
            )
        };
        let inodes = self.tree.inodes();
        // For each open directory: its inode, its path, and the position of its next entry.
        let mut open = vec![(self.id, self.path.clone(), 0)];
        for (depth, position) in after.into_iter().flat_map(|after| after.split('.')).enumerate() {
            if depth > 0 {
                let (id, path, next) = &open[depth - 1];
                let (name, child) =
                    inodes[*id].children().get(usize::wrapping_sub(*next, 1)).ok_or_else(invalid)?;
                open.push((*child, format!("{path}/{}", String::from_utf8_lossy(name)), 0));
            }
            open[depth].2 = position.parse().map_err(|_| invalid())?;
        }
        let (mut files, mut next) = (Vec::new(), None);
        while let Some((id, path, position)) = open.last_mut() {
            let Some((name, child)) = inodes[*id].children().get(*position) else {
                open.pop();
                continue;
            };
            if files.len() == n {
                next =
                    Some(Vec::from_iter(open.iter().map(|(_, _, position)| position.to_string())).join("."));
                break;
            }
            *position += 1;
            let path = format!("{path}/{}", String::from_utf8_lossy(name));
            if is_recursive && inodes[*child].is_directory() {
                open.push((*child, path.clone(), 0));
            }
            files.push(self.row(path, &inodes[*child]));
        }
        let file =
            self.row(if self.path.is_empty() { "/".to_owned() } else { self.path.clone() }, &inodes[self.id]);
        Ok(FileList { digest: self.record.digest.clone(), file, files, next })
    }

    fn row(&self, path: String, inode: &Inode) -> FileRow {
        let (kind, letter, target) = match &inode.content {
            Content::File { .. } => ("file", '-', None),
            Content::Directory { .. } => ("directory", 'd', None),
            Content::Symlink(target) => ("symlink", 'l', Some(String::from_utf8_lossy(target).into_owned())),
            Content::Character(_) => ("character", 'c', None),
            Content::Block(_) => ("block", 'b', None),
            Content::Fifo => ("fifo", 'p', None),
        };
        let mut mode = String::from(letter);
        for (shift, special, letters) in [(6, 0o4000, "Ss"), (3, 0o2000, "Ss"), (0, 0o1000, "Tt")] {
            let has = |bit: u32| usize::from(inode.permissions >> shift & bit != 0);
            let execute = if inode.permissions & special == 0 { "-x" } else { letters };
            mode.extend([("-r", 4), ("-w", 2), (execute, 1)].map(|(both, bit)| &both[has(bit)..=has(bit)]));
        }
        let modified_ms = inode.modified.0.max(0).cast_unsigned().saturating_mul(1000);
        let layer = self.record.layers.get(inode.layer).map(|layer| layer.digest.clone());
        FileRow {
            path,
            kind: kind.to_owned(),
            mode,
            uid: inode.uid,
            gid: inode.gid,
            size: inode.size(),
            modified_ms,
            target,
            layer,
        }
    }

    /// The first bytes of a regular file.
    pub fn start(&self, bytes_max: u64) -> BoxFuture<'_, Result<Bytes, ApiError>> {
        Box::pin(async move {
            let (layer, offset, size) = self.extent()?;
            Ok(self.image.read(layer, offset..offset + size.min(bytes_max), false).await?)
        })
    }

    /// A regular file as a download, which no browser shows as a page of this site.
    pub fn download(self, call: &Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
        let (layer, offset, size) = self.extent()?;
        let blob = Blob::new(size, Arc::new(FileReader { image: self.image, layer, offset }));
        let mut response =
            Response::new(ResponseBody::blob(BlobPart::new(call.registry.clone(), blob, 0, size)));
        let name = self.path.rsplit('/').next().unwrap_or_default();
        let name = name.replace(|one: char| !(one.is_ascii_alphanumeric() || "._-".contains(one)), "_");
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_LENGTH, HeaderValue::from(size));
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("private, no-store"));
        reply::set(headers, header::CONTENT_DISPOSITION, &format!("attachment; filename=\"{name}\""));
        Ok(response)
    }

    fn extent(&self) -> Result<(usize, u64, u64), ApiError> {
        let inode = &self.tree.inodes()[self.id];
        let Content::File { offset, size } = inode.content else {
            let (path, kind) =
                (if self.path.is_empty() { "/" } else { &self.path }, self.row(String::new(), inode).kind);
            return Err(ApiError::bad(
                ErrorCode::Unsupported,
                format!("{path:.300?} is not a regular file, but of the kind `{kind}`"),
            ));
        };
        Ok((inode.layer, offset, size))
    }
}

struct FileReader {
    image: LazyImage,
    layer: usize,
    offset: u64,
}

#[async_trait]
impl BlobRead for FileReader {
    fn try_read(&self, _: u64, _: usize) -> Option<Result<Bytes, StoreError>> {
        None
    }

    async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        let range = self.offset + offset..self.offset + offset + max as u64;
        self.image.read(self.layer, range, false).await.map_err(|error| StoreError::Io(error.to_string()))
    }
}
