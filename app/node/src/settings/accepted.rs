//! Decides which upstreams of the ledger a member of a swarm uses.
//!
//! The member that adds an upstream cannot see the repositories of members that are away or do not share them, so each
//! member checks its own. It checks a name only once, because afterwards it has a cache there. The file `keys/upstreams`
//! has the accepted names, one on each line.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use dockless_config::failure::Failure;
use dockless_meta::{LedgerError, NodeId, View};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_registry::signature_subject;
use dockless_runtime::Disk;
use dockless_runtime::disk::{create_dir_durable, read_file, write_file_durable};

use super::loaded::Loaded;
use super::state::InForce;

const FILE: &str = "upstreams";

/// More than the names in the configuration file and in the ledger can take together.
const FILE_BYTES_MAX: usize = 4 << 20;

/// The number of rows that are read from the ledger at once.
const PAGE: usize = 1_000;

/// The names of the upstreams that this node uses.
pub(super) struct AcceptedUpstreams {
    keys: PathBuf,
    /// `None` at a start without the file. The last run has then used all upstreams.
    names: Option<BTreeSet<String>>,
    /// What the file has, if it exists.
    saved: Option<BTreeSet<String>>,
}

impl AcceptedUpstreams {
    pub(super) fn read(disk: &dyn Disk, keys: &Path) -> Result<Self, Failure> {
        let path = keys.join(FILE);
        let saved: Option<BTreeSet<String>> = match read_file(disk, &path, FILE_BYTES_MAX) {
            Ok(bytes) => Some(String::from_utf8_lossy(&bytes).lines().map(str::to_owned).collect()),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(Failure::failed(format!("cannot read `{}`: {error}", path.display()))),
        };
        Ok(Self { keys: keys.to_owned(), names: saved.clone(), saved })
    }

    /// Leaves out the new upstreams of the ledger that would take over pushed images; returns a message for each. Blocks.
    pub(super) fn update(
        &mut self,
        disk: &dyn Disk,
        view: &Result<View, LedgerError>,
        in_force: &mut InForce,
    ) -> Vec<String> {
        let (mut names, mut problems) = (names_of(&in_force.file), Vec::new());
        in_force.left_out.clear();
        for name in &names_of(&in_force.shared) - &names {
            let pushed = match view {
                _ if self.names.as_ref().is_none_or(|known| known.contains(&name)) => Ok(None),
                Ok(view) => pushed_below(view, &name).map_err(|error| error.to_string()),
                Err(error) => Err(error.to_string()),
            };
            let why = match pushed {
                Ok(None) => {
                    names.insert(name);
                    continue;
                }
                Ok(Some(repository)) => format!(
                    "it would turn pushed repositories such as {repository} into a cache, whose images can be evicted; \
                     give it another name with `address = \"NAME=URL\"`, or remove it until they are moved or deleted"
                ),
                Err(error) => {
                    format!("the repositories below its name cannot be read ({error}); restart the node")
                }
            };
            problems.push(format!("the upstream `{name}` in the ledger is left out on this node: {why}"));
            in_force.left_out.push(name);
        }
        let is_member = view.as_ref().is_ok_and(|view| matches!(view.member(), Ok(Some(_))));
        if self.saved.as_ref().map_or(is_member, |saved| *saved != names) {
            self.save(disk, &names);
        }
        self.names = Some(names);
        problems
    }

    /// A failure is only logged, so that a node with a full disk starts.
    fn save(&mut self, disk: &dyn Disk, names: &BTreeSet<String>) {
        let path = self.keys.join(FILE);
        let text: String = names.iter().flat_map(|name| [name.as_str(), "\n"]).collect();
        let written = create_dir_durable(disk, &self.keys)
            .and_then(|()| write_file_durable(disk, &path, text.as_bytes(), true));
        match written {
            Ok(()) => self.saved = Some(names.clone()),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "cannot record the upstreams in use")
            }
        }
    }
}

fn names_of(loaded: &Loaded) -> BTreeSet<String> {
    loaded.upstreams.iter().map(|part| part.entry.address.0.name().to_owned()).collect()
}

/// The first repository below `name/` with an image that was pushed to this node; `None` outside a swarm.
pub(super) fn pushed_below(view: &View, name: &str) -> Result<Option<RepositoryName>, LedgerError> {
    let Some(member) = view.member()? else { return Ok(None) };
    let prefix = format!("{name}/");
    let mut after = prefix.clone();
    loop {
        let mut page = view.repositories(Some(&after), PAGE)?;
        page.retain(|repository| repository.as_str().starts_with(&prefix));
        let Some(last) = page.last() else { return Ok(None) };
        after = last.to_string();
        for repository in page {
            if has_pushed_image(view, &repository, member.node)? {
                return Ok(Some(repository));
            }
        }
    }
}

fn has_pushed_image(view: &View, repository: &RepositoryName, node: NodeId) -> Result<bool, LedgerError> {
    let mut page = view.manifests(repository, None, PAGE)?;
    while let Some(last) = page.last().cloned() {
        for digest in &page {
            if is_pushed_image(view, repository, digest, node)? {
                return Ok(true);
            }
        }
        page = view.manifests(repository, Some(&last), PAGE)?;
    }
    Ok(false)
}

/// A push records a change of the digest, and a copy from another node does not. Before the node joined its swarm nothing
/// was recorded, and the tags from then have the time 0.
fn is_pushed_image(
    view: &View,
    repository: &RepositoryName,
    digest: &Digest,
    node: NodeId,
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
    Ok(change.is_some_and(|change| change.stamp.node == node))
}
