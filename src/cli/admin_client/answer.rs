//! Responses of the admin API, and reading lists page by page.

use dockless_oci::{Digest, RepositoryName, Tag};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::AdminClient;
use crate::failure::Failure;

/// The number of items in a page.
const PAGE_ITEMS: usize = 1000;

/// The contents of a repository.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Usage {
    /// Manifests.
    pub(crate) manifests: u64,
    /// Tags.
    pub(crate) tags: u64,
    /// Blobs that it may serve.
    pub(crate) blobs: u64,
    /// Bytes of those blobs and manifests.
    pub(crate) bytes: u64,
}

/// A repository of the node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Repository {
    /// Its name.
    pub(crate) name: RepositoryName,
    /// Whether the node has the repository itself; otherwise only an engine does.
    pub(crate) held: bool,
    /// Its contents.
    #[serde(flatten)]
    pub(crate) usage: Usage,
}

/// A tag of a repository.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct TagRow {
    /// Its name.
    pub(crate) tag: Tag,
    /// Its digest; missing for tags of engines, like the following fields.
    pub(crate) digest: Option<Digest>,
    /// When it was set, in milliseconds since 1970; also missing if an older release set it.
    #[serde(default)]
    pub(crate) pushed_ms: Option<u64>,
    /// The size of the whole image in bytes.
    #[serde(default)]
    pub(crate) size: Option<u64>,
    /// Its pulls from the node.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub(crate) pulls: Value,
    /// The worst state of its scans.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) scan: Option<String>,
    /// The numbers of its vulnerabilities by severity.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub(crate) vulnerabilities: Value,
    /// Whether an engine has an image with this name too, which is not served.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) hides: bool,
}

/// The contents of the node; each blob is counted once.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Totals {
    /// Repositories.
    pub(crate) repositories: u64,
    /// Manifests.
    pub(crate) manifests: u64,
    /// Tags.
    pub(crate) tags: u64,
    /// Blobs.
    pub(crate) blobs: u64,
    /// Bytes of those blobs and manifests.
    pub(crate) bytes: u64,
}

/// A page of repositories.
#[derive(Deserialize)]
struct RepositoryPage {
    repositories: Vec<Repository>,
    next: Option<String>,
}

/// A page of tags.
#[derive(Deserialize)]
struct TagPage {
    tags: Vec<TagRow>,
    next: Option<String>,
}

/// Names and tags need no escaping in URLs.
impl AdminClient {
    /// All repositories, sorted by name.
    pub(crate) async fn repositories(&mut self) -> Result<Vec<Repository>, Failure> {
        let (mut all, mut after) = (Vec::new(), String::new());
        loop {
            let page: RepositoryPage =
                self.get(&format!("repositories?n={PAGE_ITEMS}&after={after}")).await?;
            all.extend(page.repositories);
            match page.next {
                Some(next) => after = next,
                None => return Ok(all),
            }
        }
    }

    /// All tags of a repository, sorted by name.
    pub(crate) async fn tags(&mut self, repository: &RepositoryName) -> Result<Vec<TagRow>, Failure> {
        self.tags_by(repository, "sort=name").await
    }

    /// The tags of a repository that a query selects and sorts.
    pub(crate) async fn tags_by(
        &mut self,
        repository: &RepositoryName,
        query: &str,
    ) -> Result<Vec<TagRow>, Failure> {
        let (mut all, mut after) = (Vec::new(), String::new());
        loop {
            let path = format!("repositories/{repository}/tags?{query}&n={PAGE_ITEMS}&after={after}");
            let page: TagPage = self.get(&path).await?;
            all.extend(page.tags);
            match page.next {
                Some(next) => after = next,
                None => return Ok(all),
            }
        }
    }

    /// The contents of a repository.
    pub(crate) async fn usage(&mut self, repository: &RepositoryName) -> Result<Repository, Failure> {
        self.get(&format!("usage?repository={repository}")).await
    }

    /// The contents of the node.
    pub(crate) async fn totals(&mut self) -> Result<Totals, Failure> {
        self.get("usage").await
    }
}
