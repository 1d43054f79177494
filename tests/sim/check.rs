//! Checks the guarantees after a power cut, a kill or a fault.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use dockless_meta::{Ledger as _, View};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_registry::{BlobBody, BlobContent, Caller, Error, RequestContext, UploadStatus};
use dockless_runtime::Disk;
use dockless_runtime::simulation::SimDisk;
use dockless_store::BlobStore as _;

use super::knowledge::{ClientKnowledge, Fact, State};
use super::machine::{DATA, Machine};
use super::scenario::{Clients, Doubt, Step, blob, image};

/// Larger than the number of items in any scenario.
const PAGE: usize = 1_000;

/// Starts a machine on `disk` and checks all guarantees. Returns the machine and the updated knowledge of the clients.
pub(crate) fn reopen(
    disk: &Arc<SimDisk>,
    seed: u64,
    knowledge: &ClientKnowledge,
) -> Result<(Machine, ClientKnowledge), String> {
    let machine = Machine::start(disk, seed)?;
    let mut knowledge = knowledge.clone();
    promises(&machine, &mut knowledge)?;
    Ok((machine, knowledge))
}

/// As [`reopen`]. Then checks that all open uploads can be finished, and that new content survives a clean stop.
pub(crate) fn reopen_and_go_on(
    disk: &Arc<SimDisk>,
    seed: u64,
    knowledge: &ClientKnowledge,
) -> Result<(), String> {
    let (machine, knowledge) = reopen(disk, seed, knowledge)?;
    let mut knowledge = finish_uploads(&machine, knowledge)?;
    promises(&machine, &mut knowledge)?;
    let steps = [
        Step::Push { to: "later/work", blob: blob(201), requests: 1 },
        Step::Put { to: "later/work", image: image("later", &[blob(201)], &["later"]) },
        Step::Stop,
    ];
    let (knowledge, done) = Clients::new(&machine, knowledge, Doubt::Always).run(&steps);
    done.map_err(|error| format!("later work fails: {error}"))?;
    let disk = machine.killed();
    drop(machine);
    reopen(&disk, seed, &knowledge).map(|_| ()).map_err(|error| format!("after a clean stop: {error}"))
}

/// As [`reopen`], after the tables were deleted: they are rebuilt from the journal and the snapshots.
pub(crate) fn reopen_without_tables(
    disk: &Arc<SimDisk>,
    seed: u64,
    knowledge: &ClientKnowledge,
) -> Result<(), String> {
    match disk.remove(&Path::new(DATA).join("ledger/tables.redb")) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error.to_string()),
        _ => {}
    }
    reopen(disk, seed, knowledge).map(|_| ()).map_err(|error| format!("without its tables: {error}"))
}

/// Checks everything that must hold while a machine runs after a fault. Files that could not be removed may exist
/// until the next start.
pub(crate) fn promises_while_running(machine: &Machine, knowledge: &ClientKnowledge) -> Result<(), String> {
    // Doubtful changes stay doubtful, because the next start may find them although they are not visible now.
    promises_of_content(machine, &mut knowledge.clone())
}

/// Checks everything that must hold after a start.
fn promises(machine: &Machine, knowledge: &mut ClientKnowledge) -> Result<(), String> {
    promises_of_content(machine, knowledge)?;
    let known = machine.block_on(machine.store.uploads()).map_err(|error| error.to_string())?;
    let known: BTreeSet<String> = known.iter().map(|upload| upload.id.to_string()).collect();
    let stored = names(&machine.disk, &Path::new(DATA).join("store/uploads"));
    let leaked: Vec<_> = stored.iter().filter(|name| !known.contains(*name)).collect();
    if leaked.is_empty() { Ok(()) } else { Err(format!("the uploads {leaked:?} are unknown to the clients")) }
}

fn promises_of_content(machine: &Machine, knowledge: &mut ClientKnowledge) -> Result<(), String> {
    let view = machine.ledger.view().map_err(|error| format!("no view: {error}"))?;
    let found =
        find_facts(&view, knowledge).map_err(|error| format!("the ledger cannot be read: {error}"))?;
    knowledge.settle(&found)?;
    let counted = check_counts(&view, &found).map_err(|error| format!("the ledger cannot be read: {error}"));
    counted?.map_or(Ok(()), Err)?;
    check_referrers(&view, &found, knowledge)?;
    for (fact, value) in &found {
        machine.block_on(check_served(machine, fact, value, knowledge))?;
    }
    // Time has passed, in which a recovery from a full disk may have closed the first view.
    check_files(machine, &machine.ledger.view().map_err(|error| format!("no view: {error}"))?)
}

/// Queries the ledger for all facts that any request mentioned, and for all tags.
fn find_facts(view: &View, knowledge: &ClientKnowledge) -> Result<State, dockless_meta::LedgerError> {
    let mut found = State::new();
    for fact in knowledge.mentioned() {
        let value = match fact {
            Fact::Blob(repository, digest) => view.blob(repository, digest)?.map(|_| digest.clone()),
            Fact::Manifest(repository, digest) => {
                view.manifest_head(repository, digest)?.map(|_| digest.clone())
            }
            Fact::Tag(repository, tag) => view.tag(repository, tag)?,
        };
        found.extend(value.map(|value| (fact.clone(), value)));
    }
    for repository in view.repositories(None, PAGE)? {
        for (tag, digest) in view.tags(&repository, None, PAGE)? {
            found.insert(Fact::Tag(repository.clone(), tag), digest);
        }
    }
    Ok(found)
}

/// Compares the totals with the counted facts, which shows that nothing else exists.
fn check_counts(view: &View, found: &State) -> Result<Option<String>, dockless_meta::LedgerError> {
    let (mut manifests, mut tags) = (0, 0);
    let (mut blobs, mut repositories) = (BTreeSet::new(), BTreeMap::<&RepositoryName, [u64; 3]>::new());
    for (fact, value) in found {
        match fact {
            Fact::Blob(repository, _) => {
                blobs.insert(value);
                repositories.entry(repository).or_default()[0] += 1;
            }
            Fact::Manifest(repository, _) => {
                manifests += 1;
                repositories.entry(repository).or_default()[1] += 1;
            }
            Fact::Tag(repository, _) => {
                tags += 1;
                repositories.entry(repository).or_default()[2] += 1;
            }
        }
    }
    let totals = view.totals()?;
    let counted = (repositories.len() as u64, blobs.len() as u64, manifests, tags);
    if (totals.repositories, totals.blobs, totals.manifests, totals.tags) != counted {
        return Ok(Some(format!("counted {counted:?}, the totals are {totals:?}")));
    }
    let orphans = view.orphans(None, PAGE)?.len() as u64;
    if totals.orphans != orphans {
        return Ok(Some(format!("{orphans} blobs are orphans, the totals are {totals:?}")));
    }
    for (repository, counted) in repositories {
        let usage = view.usage(repository)?;
        if [usage.blobs, usage.manifests, usage.tags] != counted {
            return Ok(Some(format!("counted {counted:?} in {repository}, its usage is {usage:?}")));
        }
    }
    Ok(None)
}

/// A manifest is listed as a referrer if and only if it exists.
fn check_referrers(view: &View, found: &State, knowledge: &ClientKnowledge) -> Result<(), String> {
    for fact in knowledge.mentioned() {
        let Fact::Manifest(repository, digest) = fact else { continue };
        let Some(subject) = knowledge.subjects.get(digest) else { continue };
        let listed = view.referrers(repository, subject, None, PAGE).map_err(|error| error.to_string())?;
        let listed = listed.iter().any(|descriptor| descriptor.digest == *digest);
        if listed != found.contains_key(fact) {
            return Err(format!("{fact:?} is among the referrers: {listed}"));
        }
    }
    Ok(())
}

/// Everything in the ledger is served with the correct bytes.
async fn check_served(
    machine: &Machine,
    fact: &Fact,
    value: &Digest,
    knowledge: &ClientKnowledge,
) -> Result<(), String> {
    let failed = |error: Error| format!("{fact:?} is not served: {error}");
    let bytes = match fact {
        Fact::Blob(repository, digest) => {
            match machine.registry.blob(&RequestContext::anonymous(repository), digest).await {
                Err(Error::BlobUnknown) if knowledge.damaged.contains(digest) => return Ok(()),
                content => read_all(content.map_err(failed)?).await?,
            }
        }
        Fact::Manifest(repository, digest) => {
            let reference = Reference::Digest(digest.clone());
            machine
                .registry
                .manifest(&RequestContext::anonymous(repository), &reference)
                .await
                .map_err(failed)?
                .bytes
        }
        Fact::Tag(repository, tag) => {
            let manifest = machine
                .registry
                .manifest(&RequestContext::anonymous(repository), &Reference::Tag(tag.clone()))
                .await;
            let manifest = manifest.map_err(failed)?;
            if manifest.digest != *value {
                return Err(format!("{fact:?} is served as {}", manifest.digest));
            }
            manifest.bytes
        }
    };
    if knowledge.contents.get(value) == Some(&bytes) {
        Ok(())
    } else {
        Err(format!("{fact:?} is served with other bytes"))
    }
}

async fn read_all(content: BlobContent) -> Result<Bytes, String> {
    let blob = match content.body {
        BlobBody::Cached(bytes) => return Ok(bytes),
        BlobBody::File(blob) => blob,
    };
    let mut bytes = BytesMut::new();
    while (bytes.len() as u64) < blob.size {
        let part = blob
            .read(bytes.len() as u64, 1 << 16)
            .await
            .map_err(|error| format!("a blob breaks off: {error}"))?;
        bytes.extend_from_slice(&part);
    }
    Ok(bytes.freeze())
}

/// Every blob file has a link or is listed as an orphan.
fn check_files(machine: &Machine, view: &View) -> Result<(), String> {
    let orphans = view.orphans(None, PAGE).map_err(|error| error.to_string())?;
    let orphans: BTreeSet<Digest> = orphans.into_iter().map(|orphan| orphan.digest).collect();
    for digest in blob_files(&machine.disk) {
        let holders = view.blob_holders(&digest, None, 1).map_err(|error| error.to_string())?;
        if holders.is_empty() && !orphans.contains(&digest) {
            return Err(format!("the file of {digest} has no link and is not an orphan"));
        }
    }
    Ok(())
}

pub(crate) fn blob_files(disk: &SimDisk) -> Vec<Digest> {
    let root = Path::new(DATA).join("store/blobs");
    let mut digests = Vec::new();
    for algorithm in names(disk, &root) {
        for shard in names(disk, &root.join(&algorithm)) {
            let files = names(disk, &root.join(&algorithm).join(shard));
            digests
                .extend(files.iter().filter_map(|hex| format!("{algorithm}:{hex}").parse::<Digest>().ok()));
        }
    }
    digests
}

/// The entries of a directory; none if it is missing.
pub(crate) fn names(disk: &SimDisk, directory: &Path) -> Vec<String> {
    let entries = disk.list(directory).unwrap_or_default();
    entries.into_iter().map(|entry| entry.name.to_string_lossy().into_owned()).collect()
}

/// Every remaining upload contains the first bytes that were sent, and can be finished. If the power cut lost bytes of
/// an upload, the first request for it reports that it is unknown.
fn finish_uploads(machine: &Machine, mut knowledge: ClientKnowledge) -> Result<ClientKnowledge, String> {
    let uploads = machine.block_on(machine.store.uploads()).map_err(|error| error.to_string())?;
    for upload in uploads {
        let latest =
            knowledge.uploading.get(&upload.repository).ok_or("an upload that no client started")?.clone();
        // The power cut may have brought back an upload that was finished before the latest one.
        let held = machine.block_on(machine.store.read_upload(&upload.id, 0, usize::MAX)).unwrap_or_default();
        let mut known = std::iter::once(&latest).chain(knowledge.contents.values());
        let bytes = known.find(|bytes| bytes.starts_with(&held)).unwrap_or(&latest).clone();
        let digest = Digest::sha256(&bytes);
        let fact = Fact::Blob(upload.repository.clone(), digest.clone());
        knowledge.contents.insert(digest.clone(), bytes.clone());
        let asked = knowledge.ask(vec![(fact, Some(digest.clone()))]);
        match machine.block_on(finish_upload(machine, &upload, &bytes, &digest)) {
            Ok(()) => knowledge.acknowledge(asked),
            Err(Error::BlobUploadUnknown) => knowledge.refuse(asked),
            Err(error) => {
                return Err(format!("the upload to {} cannot be finished: {error}", upload.repository));
            }
        }
    }
    Ok(knowledge)
}

async fn finish_upload(
    machine: &Machine,
    upload: &UploadStatus,
    bytes: &Bytes,
    digest: &Digest,
) -> Result<(), Error> {
    let (registry, caller) = (&machine.registry, Caller::anonymous());
    let mut held = upload.offset;
    let mut writer =
        match registry.uploads().append(&caller, &upload.repository, &upload.id, Some(held)).await {
            // The last bytes were not durable.
            Err(Error::RangeInvalid { status }) if status.offset < held => {
                held = status.offset;
                registry.uploads().append(&caller, &upload.repository, &upload.id, Some(held)).await?
            }
            writer => writer?,
        };
    writer.write(bytes.slice(usize::try_from(held).unwrap()..)).await?;
    writer.close().await?;
    registry.uploads().finish(&caller, &upload.repository, &upload.id, digest).await.map(|_| ())
}
