//! The report about a tag conflict that arose when a node joined a swarm (a group of nodes that share their images).
//!
//! The node and the swarm disagreed about the image of a tag, and only one side's image kept the tag. `is_brought` is
//! true if the image that the node brought into the swarm won.

use dockless_oci::{Digest, RepositoryName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A tag that a node and its new swarm had for different images.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReplacedTag {
    /// The repository.
    pub repository: RepositoryName,
    /// The tag.
    pub tag: String,
    /// The image that has the tag now.
    pub image: Digest,
    /// The one that has lost it; null if the swarm had deleted the tag.
    pub before: Option<Digest>,
    /// Whether `image` is that of the node.
    pub is_brought: bool,
}

impl std::fmt::Display for ReplacedTag {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { repository, tag, before, is_brought, .. } = self;
        let (winner, loser) =
            if *is_brought { ("this node", "the swarm") } else { ("the swarm", "this node") };
        write!(f, "{repository}:{tag} is now the image of {winner}; {loser} had ")?;
        match before {
            Some(before) => write!(f, "{repository}@{before}"),
            None => f.write_str("deleted the tag"),
        }
    }
}
