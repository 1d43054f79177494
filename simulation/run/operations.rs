//! A rename, a purge or a backup runs beside a second operation, a fault and a wrong clock. Each must finish, or change
//! nothing.
//!
//! It happens in repositories and with images of its own, which are gone afterwards, so the models of the run need not
//! know them.

use std::time::Duration;

use bytes::Bytes;
use dockless_meta::RowKind;
use dockless_testkit::{Content, Image, ImageBuilder, Response};
use futures_util::future::join3;
use serde_json::{Value, json};

use super::Run;
use crate::Checked;
use crate::backups::Backup;
use crate::host::{Caller, Host, shown};
use crate::plan::{Contest, Fault, Operation};
use crate::reached::Rare;

pub(crate) const OLD: &str = "team/old";
const NEW: &str = "team/moved";

/// Longer than a member reuses what it has learned of a tag.
const NOTICED_AFTER_SECONDS: u64 = 6;

struct Images {
    /// What a rename must move, each with its reference: a tagged image, its referrer, and an image without a tag.
    kept: Vec<(String, Image)>,
    /// Its tag is deleted beforehand. No other image has one of its blobs.
    leaked: Image,
    /// What [`Operation::Push`] pushes.
    late: Image,
}

impl Images {
    fn new() -> Self {
        let image =
            |seed, bytes| ImageBuilder::new(seed).with_layers(vec![Content::random(seed, bytes)]).build();
        let by_digest = |image: Image| (image.manifest.digest.to_string(), image);
        let release = image(201, 1_000);
        let note = ImageBuilder::new(202)
            .artifact("application/vnd.example.note")
            .subject(&release.manifest)
            .build();
        let kept = vec![("v1".to_owned(), release), by_digest(note), by_digest(image(203, 1_000))];
        Self { kept, leaked: image(204, 100_000), late: image(205, 1_000) }
    }
}

/// How an operation has ended.
struct Outcome {
    operation: Operation,
    /// That of the response. Above 499, the operation may go on.
    status: u16,
    said: String,
    backup: Option<Backup>,
}

impl Run {
    pub(super) async fn operate(&mut self, at: usize, contest: Contest) -> Checked {
        let images = Images::new();
        self.prepare_images(at, &images).await?;
        if let Some((member, seconds)) = contest.skew {
            self.inflict(self.member_or(member, at), Fault::ClockAhead { seconds });
        }
        let outcomes = self.contend(at, contest, &images).await?;
        self.note_faults();
        if outcomes.iter().any(|outcome| outcome.operation == Operation::Collect) {
            self.history.on_collection();
        }
        if contest.fault.is_none() && contest.skew.is_none() {
            check_undisturbed(&outcomes)?;
        }
        self.wait(contest.outage_seconds).await;
        self.calm().await?;

        let released = async || self.group.members().try_for_each(check_no_hold);
        self.group.eventually(released).await?;
        self.calm().await?;
        self.wait(NOTICED_AFTER_SECONDS).await;
        self.group.eventually(async || self.check_names(&images, &outcomes).await).await?;
        if outcomes.iter().any(|outcome| outcome.operation == Operation::Purge) {
            self.finish_purge(at, &images.leaked).await?;
        }
        for outcome in outcomes {
            if let Operation::BackUp(cut_after) = outcome.operation {
                self.check_backup(at, outcome.backup, cut_after, &images).await?;
            }
        }
        self.remove_both_names().await?;
        self.heal_faults().await
    }

    /// A plan may name a member that has left by now.
    fn member_or(&self, member: usize, other: usize) -> usize {
        if self.group.machines[member].is_member.get() { member } else { other }
    }

    /// Pushes the images, gives each member a copy of the leaked one, and deletes its tag.
    async fn prepare_images(&self, at: usize, images: &Images) -> Checked {
        self.calm().await?;
        // A member learns at its next check that an outage of the bucket has ended.
        self.wait(NOTICED_AFTER_SECONDS).await;
        let host = self.group.host(at);
        let kept = images.kept.iter().map(|(reference, image)| (reference.as_str(), image));
        for (reference, image) in kept.chain([("leaked", &images.leaked)]) {
            let response = push(host, reference, image).await;
            if response.status != 201 {
                return Err(format!("a push fails without a fault: {}", shown(&response)));
            }
        }
        self.calm().await?;
        for member in self.group.members() {
            self.group.eventually(async || require(member, OLD, "leaked", &images.leaked).await).await?;
        }
        host.must("DELETE", &format!("repositories/{OLD}/tags/leaked"), Value::Null).await?;
        self.calm().await
    }

    async fn contend(&self, at: usize, contest: Contest, images: &Images) -> Checked<Vec<Outcome>> {
        let sleep = |ms| self.group.world.clock.sleep(Duration::from_millis(ms));
        let now = || self.group.world.clock.monotonic();
        let first = async { (self.perform(at, contest.first, images).await, now()) };
        let second = async {
            let (delay_ms, member, operation) = contest.second?;
            sleep(delay_ms).await;
            let began = now();
            Some((self.perform(self.member_or(member, at), operation, images).await, began))
        };
        let fault = async {
            let (delay_ms, member, fault) = contest.fault?;
            sleep(delay_ms).await;
            self.group.inflict(self.member_or(member, at), fault);
            Some(now())
        };
        let ((first, ended), second, inflicted) = join3(Box::pin(first), Box::pin(second), fault).await;
        let is_hit = inflicted.is_some_and(|inflicted| inflicted < ended);
        Rare::RenameBesideFault.note_if(is_hit && contest.first == Operation::Rename);
        Rare::PurgeBesideFault.note_if(is_hit && contest.first == Operation::Purge);
        let mut outcomes = vec![first?];
        if let Some((second, began)) = second {
            outcomes.push(second?);
            let has_backup = outcomes.iter().any(|outcome| outcome.backup.is_some());
            Rare::BackupBesideOperation.note_if(has_backup && began < ended);
        }
        Ok(outcomes)
    }

    async fn perform(&self, at: usize, operation: Operation, images: &Images) -> Checked<Outcome> {
        let host = self.group.host(at);
        let rename = async |action: &str, from: &str, to: &str| {
            host.admin("POST", &format!("{action}?repository={from}"), json!({ "to": to })).await
        };
        let response = match operation {
            Operation::Rename => rename("rename", OLD, NEW).await,
            Operation::RenameBack => rename("rename", NEW, OLD).await,
            Operation::CancelRename => rename("rename/cancel", OLD, NEW).await,
            Operation::Push => push(host, "late", &images.late).await,
            Operation::Collect => host.admin("POST", "gc", json!({})).await,
            Operation::Purge => {
                let response = purge(host).await;
                if is_confirmed(&response) {
                    self.check_no_file_of(&images.leaked)?;
                }
                response
            }
            Operation::BackUp(cut_after) => {
                let (status, said, backup) = match Backup::take(&self.group.world, host, cut_after).await {
                    Ok(backup) => (200, String::new(), Some(backup)),
                    Err(why) => (503, why, None),
                };
                tracing::info!(at, ?operation, status, said, "step");
                return Ok(Outcome { operation, status, said, backup });
            }
        };
        tracing::info!(at, ?operation, response = shown(&response), "step");
        Ok(Outcome { operation, status: response.status, said: shown(&response), backup: None })
    }

    /// All members must have all images under the same name, which the responses allow, and none under the other.
    async fn check_names(&self, images: &Images, outcomes: &[Outcome]) -> Checked {
        let has = |operation, statuses: std::ops::Range<u16>| {
            outcomes
                .iter()
                .any(|outcome| outcome.operation == operation && statuses.contains(&outcome.status))
        };
        let is_renamed = has(Operation::Rename, 200..201);
        let is_back = has(Operation::RenameBack, 200..201);
        let may_be_new = !is_back && (is_renamed || has(Operation::Rename, 500..600));
        let may_be_old = is_back || !is_renamed || has(Operation::RenameBack, 500..600);

        let (tag, release) = &images.kept[0];
        let first = self.group.members().next().unwrap();
        let is_new = serves(first, NEW, tag, release).await?;
        let (name, other, is_allowed) = if is_new { (NEW, OLD, may_be_new) } else { (OLD, NEW, may_be_old) };
        if !is_allowed {
            let said = Vec::from_iter(outcomes.iter().map(|outcome| &outcome.said));
            return Err(format!(
                "a rename has another effect than it says: the name is {name} after {said:?}"
            ));
        }
        for host in self.group.members() {
            for (reference, image) in &images.kept {
                require(host, name, reference, image).await?;
            }
            if serves(host, other, tag, release).await? {
                return Err(format!("a rename leaves both names: at {}", host.name()));
            }
            if has(Operation::Push, 201..202) && !serves(host, OLD, "late", &images.late).await? {
                require(host, NEW, "late", &images.late).await?;
            }
        }
        Ok(())
    }

    /// Repeats the purge until it is confirmed or finds nothing. No member may then have the image.
    async fn finish_purge(&self, at: usize, leaked: &Image) -> Checked {
        self.group
            .eventually(async || match purge(self.group.host(at)).await {
                response if response.status == 404 || is_confirmed(&response) => Ok(()),
                response => Err(format!("a purge cannot be finished: {}", shown(&response))),
            })
            .await?;
        // After a 404, the member that has recorded the purge may still be at work.
        self.group.eventually(async || self.check_no_file_of(leaked)).await?;
        for host in self.group.members() {
            for repository in [OLD, NEW] {
                if serves(host, repository, leaked.manifest.digest.as_str(), leaked).await? {
                    return Err(format!("a purged image is served: as {repository} at {}", host.name()));
                }
            }
        }
        Ok(())
    }

    fn check_no_file_of(&self, leaked: &Image) -> Checked {
        let layer = &leaked.layers[0];
        if let Some(host) = self.group.members().find(|host| host.has_intact(layer)) {
            return Err(format!("a purge leaves a layer: at {}", host.name()));
        }
        let mut objects = self.group.bucket.iter().flat_map(|bucket| bucket.blobs());
        if objects.any(|key| key.contains(layer.digest.hex())) {
            return Err("a purge leaves a layer: in the bucket".to_owned());
        }
        Ok(())
    }

    /// Repeats a backup that has failed. The restored node must have all images under one name, and take changes.
    async fn check_backup(
        &self,
        at: usize,
        backup: Option<Backup>,
        cut_after: u64,
        images: &Images,
    ) -> Checked {
        let world = &self.group.world;
        let backup = match backup {
            Some(backup) => backup,
            None => {
                self.group
                    .eventually(async || Backup::take(world, self.group.host(at), cut_after).await)
                    .await?
            }
        };
        let host = backup.restore(world, cut_after).await?;
        let has_all = async |name| -> Checked {
            for (reference, image) in &images.kept {
                require(&host, name, reference, image).await?;
            }
            Ok(())
        };
        let is_usable = async || {
            check_no_hold(&host)?;
            if has_all(NEW).await.is_ok() { Ok(()) } else { has_all(OLD).await }
        };
        let checked = self.group.eventually(is_usable).await;
        host.kill();
        checked.map_err(|error| format!("a backup has no consistent state: {error}"))
    }

    /// At each member, because the blobs of a failed push are on only one.
    async fn remove_both_names(&self) -> Checked {
        for host in self.group.members() {
            for repository in [OLD, NEW] {
                let remove = async || {
                    let response =
                        host.admin("DELETE", &format!("repositories?name={repository}"), Value::Null).await;
                    if response.status == 404
                        || (response.status == 200 && response.json()["complete"] == true)
                    {
                        return Ok(());
                    }
                    Err(format!("a repository cannot be removed: {}", shown(&response)))
                };
                self.group.eventually(remove).await?;
            }
        }
        Ok(())
    }
}

/// Without faults, only another rename or a cancellation may stop a rename, and nothing may stop a purge.
fn check_undisturbed(outcomes: &[Outcome]) -> Checked {
    use Operation::{CancelRename, Purge, Rename, RenameBack};
    let count = |kinds: &[Operation]| outcomes.iter().filter(|one| kinds.contains(&one.operation)).count();
    for Outcome { operation, status, said, .. } in outcomes {
        let is_right = match operation {
            Rename => *status == 200 || count(&[Rename, RenameBack, CancelRename]) > 1,
            // The second of two purges may find nothing.
            Purge => *status == 200 || (*status == 404 && count(&[Purge]) > 1),
            _ => true,
        };
        if !is_right {
            return Err(format!("an operation fails without a fault: {operation:?}: {said}"));
        }
    }
    Ok(())
}

fn check_no_hold(host: &Host) -> Checked {
    let view = host.view().ok_or_else(|| format!("a node has no ledger: {}", host.name()))?;
    match view.rows_below(RowKind::Hold.prefix()).unwrap().pop_first() {
        Some((_, record)) => Err(format!("a rename does not end: {} has {record}", host.name())),
        None => Ok(()),
    }
}

async fn purge(host: &Host) -> Response {
    host.admin("POST", &format!("bin/purge?repository={OLD}"), json!({ "image": "leaked" })).await
}

/// Whether the command would end with 0.
pub(crate) fn is_confirmed(purge: &Response) -> bool {
    purge.status == 200 && ["missing", "exposed"].iter().all(|field| purge.json()[field] == json!([]))
}

async fn send(host: &Host, method: &str, target: &str, content: Option<&Content>) -> Response {
    let (media_type, body) =
        content.map_or(("*/*", Bytes::new()), |one| (&one.media_type, one.bytes.clone()));
    host.send(&Caller::Owner, method, target, &[("content-type", media_type)], body).await
}

/// Pushes to the old name. Returns the last response, or the first that failed.
pub(crate) async fn push(host: &Host, reference: &str, image: &Image) -> Response {
    for blob in image.blobs() {
        let response =
            send(host, "POST", &format!("/v2/{OLD}/blobs/uploads/?digest={}", blob.digest), Some(blob)).await;
        if response.status != 201 {
            return response;
        }
    }
    send(host, "PUT", &format!("/v2/{OLD}/manifests/{reference}"), Some(&image.manifest)).await
}

/// Whether a pull gets the whole image, or 404 for its manifest. Anything else is an error.
pub(crate) async fn serves(host: &Host, repository: &str, reference: &str, image: &Image) -> Checked<bool> {
    let blobs = image.blobs().map(|blob| (format!("blobs/{}", blob.digest), blob));
    for (path, content) in [(format!("manifests/{reference}"), &image.manifest)].into_iter().chain(blobs) {
        let response = send(host, "GET", &format!("/v2/{repository}/{path}"), None).await;
        if response.status == 404 && path.starts_with("manifests/") {
            return Ok(false);
        }
        if response.status != 200 || response.body != content.bytes {
            return Err(format!(
                "an image is not whole: {repository}/{path} at {}: {}",
                host.name(),
                shown(&response)
            ));
        }
    }
    Ok(true)
}

async fn require(host: &Host, repository: &str, reference: &str, image: &Image) -> Checked {
    if serves(host, repository, reference, image).await? {
        return Ok(());
    }
    Err(format!("an operation loses an image: {repository} lacks {reference} at {}", host.name()))
}
