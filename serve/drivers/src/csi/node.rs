//! The node service: mounts volumes for pods.

use std::path::{Path, PathBuf};

use dockless_grpc::Status;
use dockless_volumes::User;
use rustix::io::Errno;

use super::messages::{AtPath, Condition, Publish, Statistics, Usage};
use super::{Driver, is_met, required, status, volume_name};

/// The units `BYTES` and `INODES`.
const UNITS: [i32; 2] = [1, 2];

impl Driver {
    pub(super) async fn publish(&self, asked: Publish) -> Result<(), Status> {
        let directory = PathBuf::from(required("target path", &asked.target_path)?);
        let capability =
            asked.capability.ok_or_else(|| Status::invalid_argument("the capability is missing"))?;
        let name = volume_name(&asked.volume_id)?;
        let volume = self.volumes.inspect(&name).await.map_err(status)?.volume;
        let read_only = is_met(&capability, volume.access)
            .map_err(|error| Status::failed_precondition(error.to_string()))?;
        let read_only = read_only || asked.readonly;
        if let Some(User::Directory { read_only: was, .. }) =
            self.volumes.user_at(&name, &directory).await.map_err(status)?
            && was != read_only
        {
            return Err(Status::already_exists("the volume is published there with other access"));
        }
        self.volumes.mount(&name, User::Directory { directory, read_only }).await.map(drop).map_err(status)
    }

    pub(super) async fn unpublish(&self, asked: AtPath) -> Result<(), Status> {
        let directory = PathBuf::from(required("target path", &asked.path)?);
        self.volumes
            .unmount(&volume_name(&asked.volume_id)?, Some(&directory), false)
            .await
            .map_err(status)?;
        match self.runtime.blocking("remove a mount point", move || rustix::fs::rmdir(directory)).await {
            Ok(Ok(()) | Err(Errno::NOENT)) => Ok(()),
            Ok(Err(error)) => Err(Status::internal(format!("cannot remove {}: {error}", asked.path))),
            Err(lost) => Err(Status::unavailable(lost.to_string())),
        }
    }

    pub(super) async fn statistics(&self, asked: AtPath) -> Result<Statistics, Status> {
        let directory = Path::new(required("volume path", &asked.path)?);
        let name = volume_name(&asked.volume_id)?;
        let found = self.volumes.inspect(&name).await.map_err(status)?;
        if !matches!(self.volumes.user_at(&name, directory).await, Ok(Some(_))) {
            return Err(Status::not_found(format!("the volume {name} is not published at {}", asked.path)));
        }
        let space = self.volumes.space(&found).await.map_err(status)?;
        let usage = |((total, available), unit): ((u64, u64), i32)| {
            let (total, available) = (total.cast_signed(), available.cast_signed());
            Usage { available, total, used: total - available, unit }
        };
        let condition =
            Condition { abnormal: found.problem.is_some(), message: found.problem.unwrap_or_default() };
        let usage = [space.bytes, space.inodes].into_iter().zip(UNITS).map(usage).collect();
        Ok(Statistics { usage, condition: Some(condition) })
    }
}
