//! The actions of clients, in steps, and what the clients learn from the responses.

use std::cell::RefCell;
use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use dockless_oci::{Algorithm, Digest, Reference, RepositoryName, Tag, media_type};
use dockless_registry::gc::Wait;
use dockless_registry::{Caller, Error, InternalRegistry, PutRequest, RequestContext, UploadId};
use dockless_runtime::{Disk as _, OpenMode};
use dockless_store::BlobStore as _;
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join_all};

use super::knowledge::{Change, ClientKnowledge, Fact};
use super::machine::{DATA, Machine};

/// An action of a client.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// Pushes a blob in a number of requests.
    Push {
        to: &'static str,
        blob: Blob,
        requests: usize,
    },
    /// Pushes the first half of a blob.
    PushHalf {
        to: &'static str,
        blob: Blob,
    },
    /// Continues the only upload to this repository at its current offset, and finishes it.
    Resume {
        to: &'static str,
        blob: Blob,
    },
    /// Pushes an image with these blobs and tags, and optionally a subject.
    Put {
        to: &'static str,
        image: Image,
    },
    /// Mounts a blob from another repository, or without naming one.
    Mount {
        from: Option<&'static str>,
        to: &'static str,
        blob: Blob,
    },
    DeleteTag {
        of: &'static str,
        tag: &'static str,
    },
    DeleteManifest {
        of: &'static str,
        image: Image,
    },
    DeleteBlob {
        of: &'static str,
        blob: Blob,
    },
    /// The medium changes a byte of a blob's file, and the file gets a new change time.
    Damage(Blob),
    /// The medium changes the first byte of the tables. The next start detects this.
    DamageTables,
    /// Reads a blob and ignores the result.
    Read {
        of: &'static str,
        blob: Blob,
    },
    /// Removes unused content immediately.
    Collect,
    /// Waits for some seconds, during which checkpoints and snapshots happen.
    Wait(u64),
    /// Runs these steps concurrently.
    Together(Vec<Self>),
    /// Stops the machine gracefully.
    Stop,
}

/// The parameters that determine the bytes of a blob.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Blob {
    pub(crate) seed: u8,
    pub(crate) length: usize,
    pub(crate) algorithm: Algorithm,
}

/// The parameters that determine the bytes of an image, and its repository and tags.
#[derive(Clone, Debug, Default)]
pub(crate) struct Image {
    pub(crate) blobs: Vec<Blob>,
    pub(crate) tags: Vec<&'static str>,
    pub(crate) note: &'static str,
    /// The number of bytes by which it is extended.
    pub(crate) padding: usize,
    pub(crate) subject: Option<Box<Self>>,
}

/// Additional steps that are independent of all scenarios.
pub(crate) fn more_work(to: &'static str) -> [Step; 2] {
    [
        Step::Push { to, blob: blob(202), requests: 2 },
        Step::Put { to, image: image("more", &[blob(202)], &["more"]) },
    ]
}

/// A small blob.
pub(crate) fn blob(seed: u8) -> Blob {
    Blob { seed, length: 9_000, algorithm: Algorithm::Sha256 }
}

pub(crate) fn image(note: &'static str, blobs: &[Blob], tags: &[&'static str]) -> Image {
    Image { blobs: blobs.to_vec(), tags: tags.to_vec(), note, ..Image::default() }
}

impl Blob {
    pub(crate) fn bytes(self) -> Bytes {
        // The checks after each cut ask for the same few blobs again.
        thread_local!(static MADE: RefCell<HashMap<(usize, u8), Bytes>> = RefCell::default());
        let byte = |at: usize| (at / 7).to_le_bytes()[0] ^ (at >> 9).to_le_bytes()[0] ^ self.seed;
        let make = || (0..self.length).map(byte).collect();
        MADE.with_borrow_mut(|made| made.entry((self.length, self.seed)).or_insert_with(make).clone())
    }

    pub(crate) fn digest(self) -> Digest {
        Digest::of(self.algorithm, &self.bytes())
    }
}

impl Image {
    pub(crate) fn bytes(&self) -> Bytes {
        let descriptor = |blob: &Blob, kind: &str| serde_json::json!({"mediaType": kind, "digest": blob.digest().as_str(), "size": blob.length});
        let mut manifest = serde_json::json!({
            "schemaVersion": 2,
            "mediaType": media_type::OCI_MANIFEST,
            "config": descriptor(&self.blobs[0], "application/vnd.oci.image.config.v1+json"),
            "layers": self.blobs[1..].iter().map(|blob| descriptor(blob, media_type::OCI_LAYER)).collect::<Vec<_>>(),
            "annotations": {"note": self.note, "padding": "x".repeat(self.padding)},
        });
        if let Some(subject) = &self.subject {
            let bytes = subject.bytes();
            manifest["subject"] = serde_json::json!({
                "mediaType": media_type::OCI_MANIFEST,
                "digest": Digest::sha256(&bytes).as_str(),
                "size": bytes.len(),
            });
        }
        serde_json::to_vec(&manifest).unwrap().into()
    }

    pub(crate) fn digest(&self) -> Digest {
        Digest::sha256(&self.bytes())
    }
}

pub(crate) fn repository(name: &str) -> RepositoryName {
    name.parse().unwrap()
}

/// The context of a request without a user.
pub(crate) fn context(repository_name: &str) -> RequestContext {
    RequestContext::anonymous(&repository(repository_name))
}

fn tag(name: &str) -> Tag {
    name.parse().unwrap()
}

/// How clients interpret an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Doubt {
    /// The machine is losing power, so after any error the result is unknown.
    Always,
    /// The result is unknown only if the ledger was unavailable. Any other error means that nothing was changed.
    WhenUnavailable,
}

/// The clients of a machine.
pub(crate) struct Clients<'a> {
    machine: &'a Machine,
    knowledge: RefCell<ClientKnowledge>,
    doubt: Doubt,
}

impl<'a> Clients<'a> {
    pub(crate) fn new(machine: &'a Machine, knowledge: ClientKnowledge, doubt: Doubt) -> Self {
        Self { machine, knowledge: RefCell::new(knowledge), doubt }
    }

    /// Does the steps in order until one fails. Returns the knowledge of the clients.
    pub(crate) fn run(self, steps: &[Step]) -> (ClientKnowledge, Result<(), Error>) {
        let done = self.machine.block_on(async {
            for step in steps {
                self.perform(step).await?;
            }
            Ok(())
        });
        (self.knowledge.into_inner(), done)
    }

    async fn perform(&self, step: &Step) -> Result<(), Error> {
        match step {
            Step::Push { to, blob, requests } => self.push(to, *blob, *requests).await,
            Step::PushHalf { to, blob } => self.push_half(to, *blob).await,
            Step::Resume { to, blob } => self.resume(to, *blob).await,
            Step::Put { to, image } => self.put(to, image).await,
            Step::Mount { from, to, blob } => self.mount(*from, to, *blob).await,
            Step::DeleteTag { of, tag } => self.delete_tag(of, tag).await,
            Step::DeleteManifest { of, image } => self.delete_manifest(of, image).await,
            Step::DeleteBlob { of, blob } => self.delete_blob(of, *blob).await,
            Step::Damage(blob) => {
                self.damage(*blob);
                Ok(())
            }
            Step::DamageTables => {
                self.machine.disk.damage(&Path::new(DATA).join("ledger/tables.redb"), 0).unwrap();
                Ok(())
            }
            Step::Read { of, blob } => {
                let _ = self.registry().blob(&context(of), &blob.digest()).await;
                Ok(())
            }
            Step::Collect => {
                self.registry().collector().collect(Wait::None, Duration::from_secs(60)).await.map(drop)
            }
            Step::Wait(seconds) => {
                self.machine.simulation.runtime().clock.sleep(Duration::from_secs(*seconds)).await;
                Ok(())
            }
            Step::Together(steps) => {
                let all: Vec<LocalBoxFuture<'_, _>> =
                    steps.iter().map(|step| self.perform(step).boxed_local()).collect();
                join_all(all).await.into_iter().collect()
            }
            Step::Stop => self.registry().stop().await,
        }
    }

    fn registry(&self) -> &InternalRegistry {
        &self.machine.registry
    }

    /// Sends a request that changes facts, and records its result.
    async fn request<T>(
        &self,
        change: Change,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let asked = self.knowledge.borrow_mut().ask(change);
        let answer = request.await;
        let mut knowledge = self.knowledge.borrow_mut();
        match &answer {
            Ok(_) => knowledge.acknowledge(asked),
            Err(Error::Unavailable(_)) => {}
            Err(_) if self.doubt == Doubt::WhenUnavailable => knowledge.refuse(asked),
            Err(_) => {}
        }
        answer
    }

    async fn push(&self, to: &str, blob: Blob, requests: usize) -> Result<(), Error> {
        let (to, bytes) = (self.uploads_to(to, blob), blob.bytes());
        let upload = self.registry().uploads().begin_upload(&Caller::anonymous(), &to, None).await?.id;
        for chunk in bytes.chunks(bytes.len().div_ceil(requests)) {
            self.send(&to, &upload, bytes.slice_ref(chunk)).await?;
        }
        self.finish(&to, &upload, blob).await
    }

    async fn push_half(&self, to: &str, blob: Blob) -> Result<(), Error> {
        let (to, bytes) = (self.uploads_to(to, blob), blob.bytes());
        let upload = self.registry().uploads().begin_upload(&Caller::anonymous(), &to, None).await?.id;
        self.send(&to, &upload, bytes.slice(..bytes.len() / 2)).await
    }

    /// Does nothing if the power cut lost the upload.
    async fn resume(&self, to: &str, blob: Blob) -> Result<(), Error> {
        let (to, bytes) = (self.uploads_to(to, blob), blob.bytes());
        let uploads = self.machine.store.uploads().await?;
        let Some(upload) = uploads.iter().find(|upload| upload.repository == to) else { return Ok(()) };
        let held = usize::try_from(upload.offset).unwrap();
        self.send(&to, &upload.id, bytes.slice(held..)).await?;
        self.finish(&to, &upload.id, blob).await
    }

    fn damage(&self, blob: Blob) {
        let digest = blob.digest();
        let path = Path::new(DATA).join("store/blobs/sha256").join(&digest.hex()[..2]).join(digest.hex());
        self.machine.disk.damage(&path, blob.length as u64 / 2).unwrap();
        let file = self.machine.disk.open(&path, OpenMode::ReadWrite).unwrap();
        file.set_len(blob.length as u64).unwrap();
        self.knowledge.borrow_mut().damaged.insert(digest);
    }

    fn uploads_to(&self, to: &str, blob: Blob) -> RepositoryName {
        let (to, bytes) = (repository(to), blob.bytes());
        let mut knowledge = self.knowledge.borrow_mut();
        knowledge.uploading.insert(to.clone(), bytes.clone());
        knowledge.contents.insert(blob.digest(), bytes);
        to
    }

    async fn send(&self, to: &RepositoryName, upload: &UploadId, bytes: Bytes) -> Result<(), Error> {
        let mut writer = self.registry().uploads().append(&Caller::anonymous(), to, upload, None).await?;
        writer.write(bytes).await?;
        writer.close().await?;
        Ok(())
    }

    async fn finish(&self, to: &RepositoryName, upload: &UploadId, blob: Blob) -> Result<(), Error> {
        let (caller, digest) = (Caller::anonymous(), blob.digest());
        let change = vec![(Fact::Blob(to.clone(), digest.clone()), Some(digest.clone()))];
        self.request(change, self.registry().uploads().finish(&caller, to, upload, &digest)).await.map(|_| ())
    }

    async fn put(&self, to: &str, image: &Image) -> Result<(), Error> {
        let (to, bytes, digest) = (repository(to), image.bytes(), image.digest());
        let mut change = vec![(Fact::Manifest(to.clone(), digest.clone()), Some(digest.clone()))];
        change.extend(image.tags.iter().map(|name| (Fact::Tag(to.clone(), tag(name)), Some(digest.clone()))));
        {
            let mut knowledge = self.knowledge.borrow_mut();
            knowledge.contents.insert(digest.clone(), bytes.clone());
            if let Some(subject) = &image.subject {
                knowledge.subjects.insert(digest.clone(), subject.digest());
            }
        }
        let request = PutRequest {
            reference: Reference::Digest(digest),
            tags: image.tags.iter().map(|name| tag(name)).collect(),
            content_type: Some(media_type::OCI_MANIFEST.to_owned()),
            bytes,
            if_match: None,
        };
        self.request(change, self.registry().pusher().put_manifest(&RequestContext::anonymous(&to), request))
            .await
            .map(|_| ())
    }

    async fn mount(&self, from: Option<&str>, to: &str, blob: Blob) -> Result<(), Error> {
        let (from, to, digest) = (from.map(repository), repository(to), blob.digest());
        let caller = Caller::anonymous();
        let change = vec![(Fact::Blob(to.clone(), digest.clone()), Some(digest.clone()))];
        let mounted =
            self.request(change, self.registry().gate(&caller).mount(&to, &digest, from.as_ref())).await?;
        assert!(mounted, "the blob to mount exists");
        Ok(())
    }

    async fn delete_tag(&self, of: &str, name: &str) -> Result<(), Error> {
        let (of, tag) = (repository(of), tag(name));
        self.request(
            vec![(Fact::Tag(of.clone(), tag.clone()), None)],
            self.registry().deleter().delete_tag(&of, &tag),
        )
        .await
    }

    async fn delete_manifest(&self, of: &str, image: &Image) -> Result<(), Error> {
        let (of, digest) = (repository(of), image.digest());
        let mut change = vec![(Fact::Manifest(of.clone(), digest.clone()), None)];
        let tagged = |(fact, value): (&Fact, &Digest)| match fact {
            Fact::Tag(repository, _) if *repository == of && *value == digest => Some((fact.clone(), None)),
            _ => None,
        };
        change.extend(self.knowledge.borrow().settled().iter().filter_map(tagged));
        self.request(change, self.registry().deleter().delete_manifest(&of, &digest)).await
    }

    async fn delete_blob(&self, of: &str, blob: Blob) -> Result<(), Error> {
        let (of, digest) = (repository(of), blob.digest());
        let change = vec![(Fact::Blob(of.clone(), digest.clone()), None)];
        self.request(change, self.registry().deleter().delete_blob(&of, &digest)).await
    }
}
