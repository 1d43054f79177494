//! Pushes that have begun: V1 sends an image in many requests, and the tags before the last one.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use dockless_oci::{RepositoryName, Tag};

use super::layer::LayerFacts;
use super::{Description, DescriptionError, ImageId, LayerImage};

/// The largest description. Those of images with long environments have some KiB.
pub const DESCRIPTION_BYTES_MAX: usize = 256 << 10;

/// Unfinished pushes of a node. Each takes memory until it ends or expires.
const SESSIONS_MAX: usize = 1_000;

/// Images of one push. An image has at most 127 layers, and `docker push` sends all tags of a repository.
const IMAGES_MAX: usize = 10_000;

/// The memory for all descriptions of unfinished pushes.
const DESCRIPTIONS_BYTES_MAX: usize = 64 << 20;

/// How long a push may pause: as long as an upload over `/v2` by default, so that its layers still exist.
const PAUSE_MAX: Duration = Duration::from_secs(24 * 3600);

/// Who pushes what.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Session {
    /// The repository.
    pub repository: RepositoryName,
    /// The user.
    pub subject: String,
}

/// The unfinished pushes of a node. A restart forgets them; clients then send again what is missing.
#[derive(Debug, Default)]
pub struct Pushes {
    pub(super) sessions: HashMap<Session, Push>,
    pub(super) bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Push {
    images: HashMap<ImageId, Pushed>,
    tags: BTreeMap<Tag, ImageId>,
    /// The time of the latest request.
    touched: Duration,
}

#[derive(Debug)]
struct Pushed {
    json: String,
    parent: Option<ImageId>,
    layer: Option<LayerFacts>,
    verified: bool,
}

/// How much of an image has arrived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// Nothing.
    Unknown,
    /// Some of it. The description is needed for the checksum.
    Partial(String),
    /// Everything, and the checksum was right.
    Complete(Box<LayerImage>),
}

/// Why a push cannot go on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PushError {
    /// The description is malformed.
    #[error(transparent)]
    Description(#[from] DescriptionError),
    /// The description is of another image.
    #[error("the description has the id {found}, but the path {expected}")]
    OtherId {
        /// The id in the path.
        expected: ImageId,
        /// The id in the description.
        found: ImageId,
    },
    /// The image below was not pushed before.
    #[error("the image depends on {0}, which was not pushed before: push parents first")]
    NoParent(ImageId),
    /// The image was not begun.
    #[error("image not found: send its description first")]
    NotBegun,
    /// The layer is missing.
    #[error("the image has no layer yet: send it before the checksum")]
    NoLayer,
    /// The checksum differs.
    #[error("the checksum is wrong: {0} arrived. Push the image again")]
    Checksum(String),
    /// The image is complete. Docker compares this text.
    #[error("Image already exists")]
    Exists,
    /// Too much is being pushed.
    #[error("too many images are being pushed: finish some pushes, or try again later")]
    TooMany,
}

impl Pushes {
    /// How much of an image has arrived in a push.
    #[must_use]
    pub fn progress(&self, session: &Session, id: ImageId) -> Progress {
        match self.sessions.get(session).and_then(|push| push.images.get(&id)) {
            None => Progress::Unknown,
            Some(pushed) => match (&pushed.layer, pushed.verified) {
                (Some(facts), true) => Progress::Complete(Box::new(LayerImage {
                    id,
                    parent: pushed.parent,
                    json: pushed.json.clone(),
                    layer: facts.layer.clone(),
                    content: facts.content.clone(),
                    checksum: Some(facts.checksum.clone()),
                })),
                _ => Progress::Partial(pushed.json.clone()),
            },
        }
    }

    /// Begins an image, or begins it again. `exists` tells whether the repository has an image.
    pub fn begin(
        &mut self,
        session: &Session,
        id: ImageId,
        json: String,
        exists: impl Fn(ImageId) -> bool,
        now: Duration,
    ) -> Result<(), PushError> {
        let description = Description::read(&json)?;
        if description.id != id {
            return Err(PushError::OtherId { expected: id, found: description.id });
        }
        self.expire(now);
        let known = |id: ImageId| matches!(self.progress(session, id), Progress::Complete(_)) || exists(id);
        if known(id) {
            return Err(PushError::Exists);
        }
        if let Some(parent) = description.parent.filter(|parent| !known(*parent)) {
            return Err(PushError::NoParent(parent));
        }
        let is_new = !self.sessions.contains_key(session);
        let images = self.sessions.get(session).map_or(0, |push| push.images.len());
        let is_full = (is_new && self.sessions.len() >= SESSIONS_MAX)
            || images >= IMAGES_MAX
            || self.bytes + json.len() > DESCRIPTIONS_BYTES_MAX;
        if is_full {
            return Err(PushError::TooMany);
        }
        self.bytes += json.len();
        let pushed = Pushed { json, parent: description.parent, layer: None, verified: false };
        let push = self.sessions.entry(session.clone()).or_default();
        push.touched = now;
        if let Some(before) = push.images.insert(id, pushed) {
            self.bytes -= before.json.len();
        }
        Ok(())
    }

    /// Records the layer of an image that was begun. `json` is the description for which it was read.
    pub fn add_layer(
        &mut self,
        session: &Session,
        id: ImageId,
        json: &str,
        facts: LayerFacts,
        now: Duration,
    ) -> Result<(), PushError> {
        let push = self.sessions.get_mut(session).ok_or(PushError::NotBegun)?;
        push.touched = now;
        match push.images.get_mut(&id) {
            Some(pushed) if pushed.verified => Err(PushError::Exists),
            Some(pushed) if pushed.json == json => {
                pushed.layer = Some(facts);
                Ok(())
            }
            _ => Err(PushError::NotBegun),
        }
    }

    /// Compares the checksum (`sha256:` and digits) of an image. The image is complete if it is right, and must be sent
    /// again otherwise.
    pub fn verify(
        &mut self,
        session: &Session,
        id: ImageId,
        checksum: &str,
        now: Duration,
    ) -> Result<(), PushError> {
        let push = self.sessions.get_mut(session).ok_or(PushError::NotBegun)?;
        push.touched = now;
        let pushed = push.images.get_mut(&id).ok_or(PushError::NotBegun)?;
        if pushed.verified {
            return Err(PushError::Exists);
        }
        let facts = pushed.layer.as_ref().ok_or(PushError::NoLayer)?;
        if facts.checksum.as_str() != checksum.to_ascii_lowercase() {
            let arrived = facts.checksum.to_string();
            pushed.layer = None;
            return Err(PushError::Checksum(arrived));
        }
        pushed.verified = true;
        Ok(())
    }

    /// Records a tag that is set at the end of the push.
    pub fn tag(&mut self, session: &Session, tag: Tag, id: ImageId) -> Result<(), PushError> {
        let push = self.sessions.get_mut(session).ok_or(PushError::NotBegun)?;
        push.tags.insert(tag, id);
        Ok(())
    }

    /// The tags to set now. They stay until [`Pushes::end`], so that the request can be repeated.
    #[must_use]
    pub fn tags(&self, session: &Session) -> Vec<(Tag, ImageId)> {
        let push = self.sessions.get(session);
        push.map(|push| push.tags.iter().map(|(tag, id)| (tag.clone(), *id)).collect()).unwrap_or_default()
    }

    /// Forgets an image whose layer has vanished, so that it is sent again.
    pub fn forget(&mut self, session: &Session, id: ImageId) {
        let removed = self.sessions.get_mut(session).and_then(|push| push.images.remove(&id));
        self.bytes -= removed.map_or(0, |pushed| pushed.json.len());
    }

    /// Ends a push whose images are stored.
    pub fn end(&mut self, session: &Session) {
        if let Some(push) = self.sessions.remove(session) {
            self.bytes -= push.bytes();
        }
    }

    fn expire(&mut self, now: Duration) {
        let mut freed = 0;
        self.sessions.retain(|_, push| {
            let stays = push.touched + PAUSE_MAX > now;
            freed += if stays { 0 } else { push.bytes() };
            stays
        });
        self.bytes -= freed;
    }
}

impl Push {
    fn bytes(&self) -> usize {
        self.images.values().map(|pushed| pushed.json.len()).sum()
    }
}
