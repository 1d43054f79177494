//! Reads and deletes the objects that another program has stored in a bucket.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectStore, ObjectStoreExt as _};

use super::client::Connector;
use super::{BucketSettings, RETRIED_AT_START, existing, failed};
use crate::error::StoreError;

/// The objects below a prefix, addressed by relative paths like files. Nothing is verified.
pub struct BucketFiles {
    bucket: Arc<dyn ObjectStore>,
    prefix: String,
}

impl BucketFiles {
    /// Gives access to the objects below the `prefix` of `settings`. Does not connect yet.
    ///
    /// # Errors
    /// [`StoreError::Io`]: the settings are invalid.
    pub fn new(settings: &BucketSettings) -> Result<Self, StoreError> {
        Ok(Self {
            bucket: Connector::new(settings)?.connect(RETRIED_AT_START)?,
            prefix: settings.prefix.clone(),
        })
    }

    fn place(&self, name: &str) -> Path {
        Path::from(format!("{}/{name}", self.prefix))
    }

    /// The names of the folders in a folder.
    pub async fn folders(&self, folder: &str) -> Result<Vec<String>, StoreError> {
        let listed = self.bucket.list_with_delimiter(Some(&self.place(folder))).await.map_err(failed)?;
        Ok(listed.common_prefixes.iter().filter_map(|path| path.filename().map(str::to_owned)).collect())
    }

    /// The size of an object, if it exists.
    pub async fn size(&self, name: &str) -> Result<Option<u64>, StoreError> {
        let place = self.place(name);
        match self.bucket.head(&place).await {
            // Repeat the request with `GET`, because only the body of a 404 response shows whether the object is
            // missing or a gateway has answered.
            Err(object_store::Error::NotFound { .. }) => {
                Ok(existing(self.bucket.get(&place).await)?.map(|object| object.meta.size))
            }
            found => Ok(Some(found.map_err(failed)?.size)),
        }
    }

    /// When an object was written, in milliseconds since 1970.
    ///
    /// # Errors
    /// [`StoreError::Io`], including when the object does not exist.
    pub async fn modified_ms(&self, name: &str) -> Result<u64, StoreError> {
        let object = self.bucket.head(&self.place(name)).await.map_err(failed)?;
        Ok(u64::try_from(object.last_modified.timestamp_millis()).unwrap_or(0))
    }

    /// Deletes all objects in a folder; returns their total size in bytes.
    pub async fn remove_folder(&self, folder: &str) -> Result<u64, StoreError> {
        let objects: Vec<_> =
            self.bucket.list(Some(&self.place(folder))).try_collect().await.map_err(failed)?;
        for object in &objects {
            existing(self.bucket.delete(&object.location).await)?;
        }
        Ok(objects.iter().map(|object| object.size).sum())
    }

    /// The bytes of an object from `offset` on, if it exists.
    pub async fn read(
        &self,
        name: &str,
        offset: u64,
    ) -> Result<Option<BoxStream<'static, Result<Bytes, StoreError>>>, StoreError> {
        let options =
            GetOptions { range: (offset > 0).then_some(GetRange::Offset(offset)), ..Default::default() };
        let object = existing(self.bucket.get_opts(&self.place(name), options).await)?;
        Ok(object.map(|object| object.into_stream().map_err(failed).boxed()))
    }
}
