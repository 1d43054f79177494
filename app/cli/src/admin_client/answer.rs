//! Responses as the node sent them, and reading lists page by page.

use std::ops::Deref;

use dockless_config::failure::Failure;
use dockless_oci::RepositoryName;
use dockless_rest::operations as op;
use dockless_rest::operations::Request;
use dockless_rest::repositories::{Repositories, RepositoryRow, TagRow, Tags, Totals, Usage};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use super::AdminClient;

/// The number of items in a page.
const PAGE_ITEMS: usize = 1000;

/// A response that is serialised as the node sent it. So `--json` neither drops the fields of a later release, nor
/// invents those that the previous one lacks.
pub(crate) struct Received<T> {
    response: T,
    json: Value,
}

impl<T> Deref for Received<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.response
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Received<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = Value::deserialize(deserializer)?;
        Ok(Self { response: T::deserialize(&json).map_err(D::Error::custom)?, json })
    }
}

impl<T> Serialize for Received<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.json.serialize(serializer)
    }
}

/// What a response of the type `A` can be read as.
pub(crate) trait Decoded<A>: DeserializeOwned {}

impl<A: DeserializeOwned> Decoded<A> for A {}

impl<A: DeserializeOwned> Decoded<A> for Received<A> {}

impl AdminClient {
    /// All repositories of the registry, sorted by name.
    pub(crate) async fn repositories(&mut self) -> Result<Vec<RepositoryRow>, Failure> {
        self.repositories_in("registry").await
    }

    /// Those of the node and of its engines.
    pub(crate) async fn repositories_of_node(&mut self) -> Result<Vec<RepositoryRow>, Failure> {
        self.repositories_in("node").await
    }

    async fn repositories_in(&mut self, scope: &str) -> Result<Vec<RepositoryRow>, Failure> {
        let (mut all, mut after) = (Vec::new(), String::new());
        loop {
            let request = op::ListRepositories::at().with("scope", scope).with("n", PAGE_ITEMS);
            let page: Repositories = self.ask(request.with("after", &after)).await?;
            all.extend(page.repositories);
            match page.next {
                Some(next) => after = next,
                None => return Ok(all),
            }
        }
    }

    /// All tags of a repository, sorted by name.
    pub(crate) async fn tags(&mut self, repository: &RepositoryName) -> Result<Vec<TagRow>, Failure> {
        self.tags_by(op::ListTags::at(repository)).await
    }

    /// The tags of a repository that a query selects and sorts.
    pub(crate) async fn tags_by(&mut self, request: Request<op::ListTags>) -> Result<Vec<TagRow>, Failure> {
        let (mut all, mut after) = (Vec::new(), String::new());
        loop {
            let page: Tags = self.ask(request.with("n", PAGE_ITEMS).with("after", &after)).await?;
            all.extend(page.tags);
            match page.next {
                Some(next) => after = next,
                None => return Ok(all),
            }
        }
    }

    /// The contents of a repository.
    pub(crate) async fn usage(&mut self, repository: &RepositoryName) -> Result<RepositoryRow, Failure> {
        match self.ask(op::ShowUsage::at().with("repository", repository)).await? {
            Usage::Repository(row) => Ok(row),
            Usage::Node(_) => Err(Failure::failed("the node sent its totals instead of a repository")),
        }
    }

    /// The contents of the node; `None` if this user may not see them.
    pub(crate) async fn totals(&mut self) -> Result<Option<Totals>, Failure> {
        Ok(match self.ask_optional(op::ShowUsage::at()).await? {
            Some(Usage::Node(usage)) => Some(usage.totals),
            _ => None,
        })
    }
}
