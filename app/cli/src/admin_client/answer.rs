//! Responses as the node sent them, and whole lists.

use std::ops::Deref;

use dockless_config::failure::Failure;
use dockless_oci::RepositoryName;
use dockless_rest::accounts::TokenRow;
use dockless_rest::operations as op;
use dockless_rest::repositories::{RepositoryRow, TagRow, Totals, Usage};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use super::AdminClient;
use super::pages::{PAGE_ITEMS, Pages};

/// A response that is serialised as the node sent it. So `--json` neither drops the fields of a later release, nor
/// invents those that the previous one lacks.
pub(crate) struct Received<T> {
    response: T,
    json: Value,
}

impl<T> Received<T> {
    /// The items of the list in the field `key`.
    pub(crate) fn items(&self, key: &str) -> &[Value] {
        self.json[key].as_array().map_or(&[], Vec::as_slice)
    }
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
        let mut pages = Pages::of(op::ListRepositories::at().with("scope", scope).with("n", PAGE_ITEMS));
        let mut all = Vec::new();
        while let Some(page) = pages.next(self).await? {
            all.extend(page.repositories);
        }
        Ok(all)
    }

    /// All tags of a repository, sorted by name.
    pub(crate) async fn tags(&mut self, repository: &RepositoryName) -> Result<Vec<TagRow>, Failure> {
        let mut pages = Pages::of(op::ListTags::at(repository).with("n", PAGE_ITEMS));
        let mut all = Vec::new();
        while let Some(page) = pages.next(self).await? {
            all.extend(page.tags);
        }
        Ok(all)
    }

    /// The tokens that `is_wanted` accepts.
    pub(crate) async fn tokens(
        &mut self,
        is_wanted: impl Fn(&TokenRow) -> bool,
    ) -> Result<Vec<TokenRow>, Failure> {
        let mut pages = Pages::of(op::ListTokens::at().with("n", PAGE_ITEMS));
        let mut wanted = Vec::new();
        while let Some(page) = pages.next(self).await? {
            wanted.extend(page.tokens.into_iter().filter(&is_wanted));
        }
        Ok(wanted)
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
