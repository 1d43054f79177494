//! Finds the differences between two replicas of a repository, so that a repair sends only these.
//!
//! Names (tags and digests) and manifests fall into buckets by their hash, and each bucket has a checksum. A member
//! counts a manifest only if it is intact and the files of its blobs exist, so an equal checksum confirms that the
//! member stores the whole bucket. The buckets that differ are then *offered*: the member is asked to copy their
//! content.

use std::collections::BTreeSet;
use std::sync::Arc;

use dockless_meta::{NameChange, NodeId};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_overlay::spread::Parts;
use dockless_peers::Response;
use dockless_peers::calls;
use dockless_peers::ledger::blobs_in;
use dockless_peers::wire::Summary;
use dockless_transport::Member;
use http::StatusCode;

use super::Replication;
use super::offer::BATCH;
use super::state::JobKey;
use crate::error::ReplicationError;

/// A repository with fewer manifests and tags than this is offered whole, which takes fewer requests.
const MANIFESTS_AND_TAGS_MIN: u64 = 64;

/// The intended number of manifests and tags in a bucket. A bucket's checksum is about a fiftieth of the size of their
/// entries in an offer.
const PER_BUCKET: u64 = 4;

/// The maximum number of buckets. A bitmap of all buckets must fit in a query string.
const BUCKETS_MAX: usize = 4_096;

/// One flag for each bucket, which is true if the two replicas differ in that bucket.
pub(crate) struct Differences(Vec<bool>);

impl Differences {
    pub(super) fn all() -> Self {
        // A single bucket, into which every name falls.
        Self(vec![true])
    }

    pub(super) fn is_all(&self) -> bool {
        !self.0.contains(&false)
    }

    /// Whether the other member may lack a name or manifest, or have a different latest change for it.
    pub(crate) fn contains(&self, name: &Reference) -> bool {
        self.0[bucket(name, self.0.len())]
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.0.contains(&true)
    }

    /// The query parameter that limits a request for changes to the differing buckets, as a hexadecimal bitmap.
    pub(super) fn parameter(&self) -> String {
        let bytes: Vec<u8> = (self.0.as_chunks::<8>().0.iter())
            .map(|bits| bits.iter().fold(0, |byte, bit| byte << 1 | u8::from(*bit)))
            .collect();
        if bytes.is_empty() { String::new() } else { format!("&buckets={}", hex::encode(&bytes)) }
    }

    /// Parses the value of [`Differences::parameter`].
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let bytes = hex::decode(text).ok().filter(|bytes| (1..=BUCKETS_MAX / 8).contains(&bytes.len()))?;
        Some(Self(bytes.iter().flat_map(|byte| (0..8).rev().map(move |bit| byte >> bit & 1 == 1)).collect()))
    }
}

fn hash(bytes: &[u8]) -> u128 {
    let hash = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, bytes);
    hash.as_ref().first_chunk().map_or(0, |bytes| u128::from_be_bytes(*bytes))
}

fn bucket(name: &Reference, count: usize) -> usize {
    (hash(name.to_string().as_bytes()) % count as u128) as usize
}

/// Adds a name and its latest change to the checksum of its bucket. `is_manifest` distinguishes the entry for a stored
/// manifest from the entry for the change alone.
fn add(sums: &mut [u128], name: &Reference, change: Option<&NameChange>, is_manifest: bool) {
    let mut bytes = format!("{is_manifest} {name} ").into_bytes();
    bytes.extend(change.map(NameChange::signed_bytes).unwrap_or_default());
    let at = bucket(name, sums.len());
    sums[at] = sums[at].wrapping_add(hash(&bytes));
}

/// The checksums of a replica.
struct Checksums {
    sums: Vec<u128>,
    /// The buckets that always count as different, because they have manifests that expire, are damaged or lack blobs.
    unsettled: BTreeSet<usize>,
}

impl Replication {
    /// Compares the replica of a member with that of this node. If the repository is small, every
    /// bucket counts as different.
    pub(super) async fn differences(
        &self,
        member: &Member,
        repository: &RepositoryName,
        parts: Option<Parts>,
    ) -> Result<Differences, ReplicationError> {
        let usage = self.peers.registry.stored().view()?.usage(repository)?;
        let size = usage.manifests + usage.tags;
        if size < MANIFESTS_AND_TAGS_MIN {
            return Ok(Differences::all());
        }
        let count = usize::try_from(size / PER_BUCKET).map_or(BUCKETS_MAX, |count| count.min(BUCKETS_MAX));
        // If the member stores only some `parts` of the blobs, check no blobs here, because this node need not have
        // those parts.
        let own = self.checksums(repository, count.next_multiple_of(8), parts.map(|_| Parts::NONE)).await?;
        let checksums = own.sums.iter().map(|sum| format!("{sum:x}")).collect();
        let request =
            calls::CompareReplica::request(&Summary { repository: repository.clone(), checksums, parts });
        let equal = self.poll(member, repository, request).await?;
        Ok(Differences(
            (0..own.sums.len()).map(|at| !equal.contains(&at) || own.unsettled.contains(&at)).collect(),
        ))
    }

    /// Handles [`calls::CompareReplica`]: responds with the buckets that are equal here. The response confirms a
    /// replica, so the request is refused while this node is giving up its replica.
    pub(crate) async fn on_summary(self: &Arc<Self>, sender: NodeId, body: &[u8]) -> Response {
        let summary = calls::CompareReplica::read(body);
        let Some(Summary { repository, checksums, parts }) =
            summary.filter(|summary| (1..=BUCKETS_MAX).contains(&summary.checksums.len()))
        else {
            return Response::refusal(StatusCode::BAD_REQUEST, "this is not a valid summary");
        };
        let replication = self.clone();
        let name = repository.clone();
        let compare = async move {
            // A mirror may evict what it has, so it reports no bucket as equal. The offer that follows shows whether
            // the mirror accepts the repository.
            let may_tell =
                replication.peers.sharing.may_read(Some(&replication.peers.member(&sender)), &name);
            if !may_tell || replication.peers.registry.is_mirrored(&name) {
                return Ok(calls::CompareReplica::respond(&BTreeSet::new()));
            }
            if parts.is_some() {
                replication.note_spread(&name);
            }
            let own = replication.checksums(&name, checksums.len(), parts).await?;
            let equal = (0..checksums.len())
                .filter(|at| format!("{:x}", own.sums[*at]) == checksums[*at] && !own.unsettled.contains(at));
            Ok(calls::CompareReplica::respond(&equal.collect()))
        };
        self.run_job(JobKey::new(sender, body), repository, parts, Box::pin(compare)).await
    }

    async fn checksums(
        &self,
        repository: &RepositoryName,
        count: usize,
        parts: Option<Parts>,
    ) -> Result<Checksums, ReplicationError> {
        let mut sums = vec![0; count];
        let mut unsettled = BTreeSet::new();
        let mut after = None;
        loop {
            let (page, next) =
                self.peers.registry.stored().view()?.changes(repository, after.as_ref(), BATCH)?;
            for change in &page {
                add(&mut sums, &change.name, Some(change), false);
            }
            tokio::task::yield_now().await;
            after = next;
            if after.is_none() {
                break;
            }
        }
        let mut after = None;
        loop {
            let mut page =
                self.peers.registry.stored().view()?.manifests(repository, after.as_ref(), BATCH)?;
            for digest in &page {
                let view = self.peers.registry.stored().view()?;
                let name = Reference::Digest(digest.clone());
                let Some(offered) = self.offer_of(&view, repository, digest)? else { continue };
                add(&mut sums, &name, view.change(repository, &name)?.as_ref(), true);
                let held = view.manifest_record(repository, digest)?;
                let mut is_settled = offered.expires_in_ms.is_none()
                    && held.is_some_and(|held| Digest::of(digest.algorithm(), &held.bytes) == *digest);
                let blobs = blobs_in(&view, repository, digest, parts)?;
                drop(view);
                for blob in &blobs {
                    is_settled =
                        is_settled && self.peers.registry.replicas().stores_blob(repository, blob).await?;
                }
                if !is_settled {
                    unsettled.insert(bucket(&name, count));
                }
            }
            after = page.pop();
            if after.is_none() {
                return Ok(Checksums { sums, unsettled });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selection_of_buckets_survives_the_query() {
        let differences = Differences((0..24).map(|at| at % 5 == 1).collect());
        let parameter = differences.parameter();
        assert_eq!(
            Differences::parse(parameter.strip_prefix("&buckets=").unwrap()).unwrap().0,
            differences.0
        );
        assert_eq!(Differences::all().parameter(), "");
        assert!(Differences::parse("").is_none() && Differences::parse(&"ff".repeat(513)).is_none());
    }
}
