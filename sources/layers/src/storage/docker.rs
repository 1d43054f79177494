//! The data root of dockerd with a graph driver.
//!
//! `image/<driver>/imagedb/content/sha256/<image id>` is a config. A layer is identified by its chain id: for the
//! lowest layer its diffID, then the digest of `<chain id below> <diffID>`. `image/<driver>/layerdb/sha256/<chain id>/`
//! has `diff` (the diffID), `cache-id` (the name of the driver's directory) and `tar-split.json.gz`.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use dockless_oci::Digest;

use super::{
    OPEN_TIME_MAX, StorageError, check_count, check_readable, is_one_name, read_config, read_error, read_word,
};
use crate::blocking::{BlockingPool, LOOK_TIME_MAX};
use crate::file::EngineFile;
use crate::{LayerError, LayerLocation};

/// The images and layers of a data root.
#[derive(Clone)]
pub struct DockerStorage {
    blocking: BlockingPool,
    /// `image/<driver>`.
    images: EngineFile,
    files: Files,
}

/// Where a driver keeps a layer's files.
#[derive(Clone)]
struct Files {
    directory: PathBuf,
    below: &'static str,
}

impl DockerStorage {
    /// Checks whether the layers in docker's data root can be read with this storage driver.
    pub async fn open(
        blocking: BlockingPool,
        docker_root: &Path,
        driver: &str,
    ) -> Result<Self, StorageError> {
        let files = Files::of(docker_root, driver)?;
        let images = docker_root.join("image").join(driver);
        let disk = blocking.runtime.disk.clone();
        let places = [images.clone(), files.directory.clone()];
        let look = move || places.iter().try_for_each(|place| check_readable(&*disk, place));
        blocking.open("look into docker's data root", OPEN_TIME_MAX, look).await??;
        Ok(Self { blocking, images: EngineFile::root(&images), files })
    }

    /// The locations of the layers with these diffIDs, lowest first, in the same order.
    pub async fn layers(&self, diff_ids: &[Digest]) -> Result<Vec<LayerLocation>, LayerError> {
        check_count(diff_ids)?;
        let (storage, diff_ids) = (self.clone(), diff_ids.to_vec());
        let find = move || storage.find(&diff_ids);
        self.blocking.look("find layers of docker", LOOK_TIME_MAX, find).await?
    }

    /// The image's config, verified against the image's id; `None` if there is no such image.
    pub async fn config(&self, image_id: &Digest) -> Result<Option<(Digest, Bytes)>, LayerError> {
        let content = self.images.join("imagedb/content");
        let file = content.join(image_id.algorithm().as_str()).join(image_id.hex());
        let id = image_id.clone();
        let read = move || Ok(read_config(&file, &id)?.map(|config| (id, config)));
        self.blocking.look("read a config of docker", LOOK_TIME_MAX, read).await?
    }

    fn find(&self, diff_ids: &[Digest]) -> Result<Vec<LayerLocation>, LayerError> {
        let mut chain: Option<Digest> = None;
        let mut places = Vec::with_capacity(diff_ids.len());
        for diff_id in diff_ids {
            let here = match &chain {
                None => diff_id.clone(),
                Some(below) => Digest::sha256(format!("{below} {diff_id}").as_bytes()),
            };
            places.push(self.place(&here, diff_id)?);
            chain = Some(here);
        }
        Ok(places)
    }

    fn place(&self, chain: &Digest, diff_id: &Digest) -> Result<LayerLocation, LayerError> {
        let layer = self.images.join("layerdb").join(chain.algorithm().as_str()).join(chain.hex());
        let said = |what: &str| format!("{layer}: {what}");
        let recorded = read_word(&layer.join("diff"))?;
        if recorded != diff_id.as_str() {
            return Err(LayerError::Damaged(said("its content does not match its name")));
        }
        let cache_id = read_word(&layer.join("cache-id"))?;
        if !is_one_name(&cache_id) {
            return Err(LayerError::Damaged(said("its cache-id is not a name")));
        }
        let split = layer.join("tar-split.json.gz");
        if !split.exists().map_err(|error| read_error(&split, &error))? {
            return Err(LayerError::Unsupported(said("docker has no tar-split metadata for it")));
        }
        let root = self.files.directory.join(cache_id).join(self.files.below);
        Ok(LayerLocation { diff_id: diff_id.clone(), split, root })
    }
}

impl Files {
    fn of(docker_root: &Path, driver: &str) -> Result<Self, StorageError> {
        let (directory, below) = match driver {
            "overlay2" | "fuse-overlayfs" => (driver, "diff"),
            // Each directory holds a complete image. The files of its top layer are as that layer has them.
            "vfs" => ("vfs/dir", ""),
            "overlayfs" | "stargz" | "nydus" => {
                return Err(StorageError::Unsupported(format!(
                    "{driver} belongs to the containerd image store, which has the original layers"
                )));
            }
            "windowsfilter" => {
                return Err(StorageError::Unsupported("layers of Windows images cannot be read".into()));
            }
            other => {
                return Err(StorageError::Unsupported(format!(
                    "the storage driver {other} keeps files in volumes that only dockerd can mount"
                )));
            }
        };
        Ok(Self { directory: docker_root.join(directory), below })
    }
}
