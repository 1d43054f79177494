//! Decides which upstreams a node uses: none whose name has images of this registry, because a cache can lose them.
//!
//! A name is checked only until it is accepted, because afterwards it has a cache. The file `keys/upstreams` has a line
//! for each accepted name. If the upstream was removed since, the line goes on with its [`Removal`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use dockless_cluster::Cluster;
use dockless_config::failure::Failure;
use dockless_meta::{Ledger, LedgerError, NodeId, UnusedCause, View};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_registry::{InternalRegistry, signature_subject};
use dockless_runtime::{Disk, FormatError, Runtime, StateFile};

use super::loaded::Loaded;
use super::state::InForce;

const FILE: &str = "upstreams";

/// More than the names in the configuration file and in the ledger can take together.
const FILE_BYTES_MAX: usize = 4 << 20;

/// The number of rows that are read from the ledger at once.
const PAGE: usize = 1_000;

/// The accepted names, with the removal of those that are no longer configured.
type Record = BTreeMap<String, Option<Removal>>;

/// Tells the cache that a removed upstream has left from later pushes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Removal {
    /// Milliseconds since 1970.
    at_ms: u64,
    /// The number of manifests below the name at that time. An import adds some with earlier times.
    manifests: u64,
}

/// The upstreams that this node uses, or has used.
pub(super) struct AcceptedUpstreams {
    file: StateFile<Record>,
    /// `None` at a start without the file. The last run has then used all upstreams.
    record: Option<Record>,
    /// What the file has, if it exists.
    saved: Option<Record>,
    /// Whether the node had the ledger of a cluster at the last update.
    was_replicated: Option<bool>,
}

/// What the decision needs of a node.
pub(super) struct Node<'a> {
    pub(super) runtime: &'a Runtime,
    pub(super) ledger: &'a dyn Ledger,
    /// Tells what other members mirror. `None` while the node starts.
    pub(super) registry: Option<&'a InternalRegistry>,
    /// `None` while the node starts.
    pub(super) cluster: Option<&'a Cluster>,
}

fn encode(record: &Record) -> Result<Vec<u8>, FormatError> {
    let line = |(name, removal): (&String, &Option<Removal>)| match removal {
        Some(Removal { at_ms, manifests }) => format!("{name} {at_ms} {manifests}\n"),
        None => format!("{name}\n"),
    };
    Ok(record.iter().map(line).collect::<String>().into_bytes())
}

fn decode(bytes: &[u8]) -> Result<Record, FormatError> {
    let entry = |line: &str| {
        let mut words = line.split(' ');
        let name = words.next().unwrap_or_default().to_owned();
        let mut numbers = words.map(|word| word.parse().unwrap_or(0));
        (name, numbers.next().map(|at_ms| Removal { at_ms, manifests: numbers.next().unwrap_or(0) }))
    };
    Ok(String::from_utf8_lossy(bytes).lines().map(entry).collect())
}

impl AcceptedUpstreams {
    pub(super) fn read(disk: &dyn Disk, keys: &Path) -> Result<Self, Failure> {
        let file =
            StateFile::with_format(keys.join(FILE), FILE_BYTES_MAX, encode, decode).creating_directory();
        let saved = file.load(disk).map_err(|error| Failure::failed(error.to_string()))?;
        Ok(Self { file, record: saved.clone(), saved, was_replicated: None })
    }

    /// Whether the node has entered a cluster since the last update, and so has another ledger.
    pub(super) fn has_new_ledger(&self, ledger: &dyn Ledger) -> bool {
        self.was_replicated == Some(false) && ledger.is_replicated()
    }

    /// Leaves out the new upstreams that would take over images of this registry; returns a message for each. Blocks.
    pub(super) fn update(&mut self, node: &Node<'_>, in_force: &mut InForce) -> Vec<String> {
        let of_file = names_of(&in_force.file);
        let configured = &of_file | &names_of(&in_force.shared);
        let in_use = |name: &String| (name.clone(), None);
        let mut record = self.record.take().unwrap_or_else(|| configured.iter().map(in_use).collect());
        // The first member brings its own repositories into the cluster. One that joins finds others there, and cannot
        // read them until it is admitted. The ledger can be replaced meanwhile, so each question is asked once.
        let is_replicated = node.ledger.is_replicated();
        let is_admitted = !matches!(node.ledger.view(), Err(LedgerError::Unavailable(_)));
        let is_joining = match self.was_replicated {
            None => self.saved.is_none() && !is_admitted,
            Some(was_replicated) => {
                is_replicated && !was_replicated && !node.cluster.is_some_and(Cluster::is_founder)
            }
        };
        if is_joining {
            record.clear();
        }
        self.was_replicated = Some(is_replicated && (is_admitted || !is_joining));
        for (name, removal) in &mut record {
            if removal.is_none()
                && !configured.contains(name)
                && let Ok(manifests) = node.ledger.view().and_then(|view| manifests_below(&view, name))
            {
                *removal = Some(Removal { at_ms: node.runtime.clock.unix_ms(), manifests });
            }
        }

        let mut problems = Vec::new();
        in_force.left_out.clear();
        for name in configured {
            let pushed = match record.get(&name) {
                Some(None) => continue,
                // An agent has only caches.
                _ if in_force.file.settings.agent.is_on() => Ok(None),
                known => {
                    let is_in_file = of_file.contains(&name);
                    // A member that was just admitted has the cluster's state.
                    let caught_up = if is_in_file && !is_joining { node.check_caught_up() } else { Ok(()) };
                    caught_up.and_then(|()| node.pushed_below(&name, is_in_file, known.copied().flatten()))
                }
            };
            let why = match pushed {
                Ok(None) => {
                    record.insert(name, None);
                    continue;
                }
                Ok(Some(repository)) => format!(
                    "it would turn pushed repositories such as {repository} into a cache, whose images can be evicted; \
                     give it another name with `address = \"NAME=URL\"`, or remove it until they are moved or deleted"
                ),
                Err(error) => format!("the repositories below its name are not known yet ({error})"),
            };
            problems.push(format!("the upstream `{name}` is left out on this node: {why}"));
            in_force.left_out.push(name);
        }
        if self.saved.as_ref() != Some(&record) {
            match self.file.save(&*node.runtime.disk, &record) {
                Ok(()) => self.saved = Some(record.clone()),
                // A node with a full disk must start.
                Err(error) => tracing::warn!(%error, "cannot record the upstreams in use"),
            }
        }
        self.record = Some(record);
        problems
    }
}

impl Node<'_> {
    /// Fails if this member may be behind, and so not know all repositories of its cluster.
    fn check_caught_up(&self) -> Result<(), LedgerError> {
        match self.ledger.check() {
            Err(error @ LedgerError::Unavailable(_)) if self.ledger.is_replicated() => Err(error),
            _ => Ok(()),
        }
    }

    /// The first repository that a new upstream `name` would take over.
    fn pushed_below(
        &self,
        name: &str,
        is_in_file: bool,
        removal: Option<Removal>,
    ) -> Result<Option<RepositoryName>, LedgerError> {
        let view = self.ledger.view()?;
        if view.member()?.is_some() {
            return pushed_in_swarm(&view, name, self.registry);
        }
        let has_grown = match removal {
            Some(removal) => manifests_below(&view, name)? > removal.manifests,
            None => false,
        };
        // Outside a swarm there is one ledger, whose times the change that stored the upstream has checked. In a cluster,
        // the other members may have added to the cache since.
        if !is_in_file && (!has_grown || self.ledger.is_replicated()) {
            return Ok(None);
        }
        let since_ms = if has_grown { None } else { removal.map(|removal| removal.at_ms) };
        let mut pushed = written_since(&view, name, since_ms)?;
        // Another member of the cluster may have made the repository as its cache.
        pushed.take_if(|repository| {
            self.registry.is_some_and(|registry| registry.mirror_in_cluster(repository).is_some())
        });
        Ok(pushed)
    }
}

pub(super) fn names_of(loaded: &Loaded) -> BTreeSet<String> {
    loaded.upstreams.iter().map(|part| part.entry.address.0.name().to_owned()).collect()
}

/// The first repository below `name/`. With `since_ms`, only one that has got a tag or manifest since then.
pub(super) fn written_since(
    view: &View,
    name: &str,
    since_ms: Option<u64>,
) -> Result<Option<RepositoryName>, LedgerError> {
    for repository in repositories_below(view, name)? {
        let Some(since_ms) = since_ms else { return Ok(Some(repository)) };
        let mut times: Vec<u64> = view.tag_times(&repository)?.into_iter().map(|(at_ms, _)| at_ms).collect();
        let untagged = view.unused_in(ReferenceKind::Manifest, &repository, usize::MAX)?.into_iter();
        times.extend(untagged.filter(|one| one.cause != UnusedCause::Released).map(|one| one.since_ms));
        if times.into_iter().any(|at_ms| at_ms > since_ms) {
            return Ok(Some(repository));
        }
    }
    Ok(None)
}

/// The first repository below `name/` in which this member of a swarm stores a pushed image or its replica.
pub(super) fn pushed_in_swarm(
    view: &View,
    name: &str,
    registry: Option<&InternalRegistry>,
) -> Result<Option<RepositoryName>, LedgerError> {
    let Some(member) = view.member()? else { return Ok(None) };
    for repository in repositories_below(view, name)? {
        let mirrors = registry.map(|registry| registry.other_mirrors(&repository)).unwrap_or_default();
        if has_pushed_image(view, &repository, member.node, &mirrors)? {
            return Ok(Some(repository));
        }
    }
    Ok(None)
}

fn repositories_below(view: &View, name: &str) -> Result<Vec<RepositoryName>, LedgerError> {
    let prefix = format!("{name}/");
    let mut all: Vec<RepositoryName> = Vec::new();
    loop {
        let mut page =
            view.repositories(Some(all.last().map_or(prefix.as_str(), RepositoryName::as_str)), PAGE)?;
        page.retain(|repository| repository.as_str().starts_with(&prefix));
        if page.is_empty() {
            return Ok(all);
        }
        all.extend(page);
    }
}

fn manifests_below(view: &View, name: &str) -> Result<u64, LedgerError> {
    repositories_below(view, name)?.iter().map(|repository| Ok(view.usage(repository)?.manifests)).sum()
}

fn has_pushed_image(
    view: &View,
    repository: &RepositoryName,
    node: NodeId,
    mirrors: &[NodeId],
) -> Result<bool, LedgerError> {
    let mut page = view.manifests(repository, None, PAGE)?;
    while let Some(last) = page.last().cloned() {
        for digest in &page {
            if is_pushed_image(view, repository, digest, node, mirrors)? {
                return Ok(true);
            }
        }
        page = view.manifests(repository, Some(&last), PAGE)?;
    }
    Ok(false)
}

/// A push records a change of the digest, and a copy from another node does not. Before the node joined its swarm nothing
/// was recorded, and the tags from then have the time 0. What `mirrors` have recorded belongs to their caches.
fn is_pushed_image(
    view: &View,
    repository: &RepositoryName,
    digest: &Digest,
    node: NodeId,
    mirrors: &[NodeId],
) -> Result<bool, LedgerError> {
    let tags = view.tags_of(repository, digest, PAGE)?;
    // A node also attaches indexes and signatures to cached images.
    if view.facts(repository, digest)?.is_some_and(|facts| facts.subject.is_some())
        || tags.iter().any(|tag| signature_subject(tag).is_some())
    {
        return Ok(false);
    }
    for tag in tags {
        let change = view.change(repository, &Reference::Tag(tag))?;
        if change.is_some_and(|change| change.stamp.node == node && change.stamp.time_ms == 0) {
            return Ok(true);
        }
    }
    let change = view.change(repository, &Reference::Digest(digest.clone()))?;
    Ok(change.is_some_and(|change| !mirrors.contains(&change.stamp.node)))
}
