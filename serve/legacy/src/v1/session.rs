//! The unfinished push of one user to one repository. It continues on any member, and after a restart.

use std::time::Duration;

use dockless_common::call::Call;
use dockless_oci::{RepositoryName, Tag};
use dockless_registry::{Error, Session};

use crate::formats::docker_v1::{ImageId, PushStage, PushedImage};

/// How long a push may take: as long as an upload over `/v2` may pause by default, so that its layers still exist.
const LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// How the names of the parts with tags begin. The other parts are named by the ids of their images.
const TAGS: &str = "tag/";

/// The images and tags that have arrived.
pub(super) struct Push<'a>(Session<'a>);

impl<'a> Push<'a> {
    /// The push that a request belongs to.
    pub(super) fn of(call: &Call<'a>, repository: &RepositoryName) -> Self {
        Self(call.registry.sessions().open(
            call.caller.consumer(),
            "v1-push",
            &[call.caller.subject(), repository.as_str()],
            LIFETIME,
        ))
    }

    pub(super) fn image(&self, id: ImageId) -> Result<Option<PushedImage>, Error> {
        self.0.get(&id.to_string())
    }

    pub(super) fn progress(&self, id: ImageId) -> Result<PushStage, Error> {
        Ok(self.image(id)?.map_or(PushStage::Unknown, PushedImage::progress))
    }

    pub(super) async fn store(&self, id: ImageId, image: &PushedImage) -> Result<(), Error> {
        self.0.set(&id.to_string(), image).await
    }

    /// Forgets an image whose layer has vanished, so that it is sent again.
    pub(super) async fn forget(&self, id: ImageId) -> Result<(), Error> {
        self.0.remove(&id.to_string()).await
    }

    /// Records a tag that is set at the end of the push.
    pub(super) async fn tag(&self, tag: &Tag, id: ImageId) -> Result<(), Error> {
        self.0.set(&format!("{TAGS}{tag}"), &id).await
    }

    /// The tags to set now. They stay until [`Push::end`], so that the request can be repeated.
    pub(super) fn tags(&self) -> Result<Vec<(Tag, ImageId)>, Error> {
        let tags = self.0.list::<ImageId>(TAGS)?.into_iter();
        Ok(tags.filter_map(|(tag, id)| Some((Tag::parse(&tag).ok()?, id))).collect())
    }

    /// Ends a push whose images are stored.
    pub(super) async fn end(&self) -> Result<(), Error> {
        self.0.end().await
    }
}
