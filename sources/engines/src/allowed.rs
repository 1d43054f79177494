//! Who may see which images of an engine. Access rules and sharing patterns apply to the names in lists.

use std::collections::BTreeSet;
use std::sync::Arc;

use dockless_access::Namespace;
use dockless_fetch::{Principal, SourceError};
use dockless_oci::RepositoryName;

use super::Engine;
use super::driver::{Driver, Image};
use super::load::{Load, LoadError};
use super::name::{Version, listed_among};
use super::search::Search;

/// The repositories in which an engine has tags.
pub(super) struct Tagged {
    repositories: BTreeSet<String>,
    /// See [`EngineTraits::names_local`](super::driver::EngineTraits::names_local).
    local: bool,
}

impl Tagged {
    pub(super) fn new(images: &[Image], local: bool) -> Self {
        let names = images.iter().flat_map(Image::parsed_names);
        let tagged = names.filter(|name| matches!(name.version, Version::Tag(_)));
        Self { repositories: tagged.map(|name| name.repository).collect(), local }
    }

    /// The name of a repository in lists; `None` if it is not listed.
    fn listed(&self, repository: &str) -> Option<RepositoryName> {
        listed_among(repository, self.local, |other| self.repositories.contains(other))
    }

    /// The name that rules and patterns apply to: the one in lists.
    pub(super) fn ruled(&self, repository: &str) -> String {
        self.listed(repository).map_or_else(|| repository.to_owned(), |name| name.to_string())
    }
}

/// Both names under which a repository may be listed: the short one, and the full one that is used if another
/// repository has the same short name.
fn ruled_either_way(repository: &str, local: bool) -> [String; 2] {
    [false, true].map(|is_there| {
        let name = listed_among(repository, local, |_| is_there);
        name.map_or_else(|| repository.to_owned(), |name| name.to_string())
    })
}

/// Whether the engine pulled a repository from a node that decrypted it. Serving it would pass its plain text on.
fn is_decrypted(repository: &str) -> bool {
    let (host, path) = repository.split_once('/').unwrap_or_default();
    host != "docker.io" && path.starts_with(Namespace::Decrypted.prefix())
}

impl Engine {
    /// Filters repositories of the engine by sharing patterns and the caller's rights.
    pub(super) async fn allowed(
        &self,
        driver: &Arc<dyn Driver>,
        principal: &Principal,
        mut repositories: Vec<String>,
    ) -> Result<Vec<String>, SourceError> {
        let local = driver.traits().names_local;
        let may = |name: &String| self.may_pull(principal, name);
        let is_unclear = |repository: &String| {
            let [one, other] = ruled_either_way(repository, local);
            may(&one) != may(&other)
        };
        let tagged = self.tagged_if(repositories.iter().any(is_unclear), driver).await?;
        repositories.retain(|repository| !is_decrypted(repository) && may(&tagged.ruled(repository)));
        Ok(repositories)
    }

    /// Whether the repository listed under this name is shared and the caller may pull it.
    fn may_pull(&self, principal: &Principal, name: &str) -> bool {
        self.share.allows(name) && self.access.may_pull(principal, name)
    }

    /// The repositories that the caller sees in lists.
    pub(super) fn listed(&self, principal: &Principal, images: &[Image], local: bool) -> Vec<RepositoryName> {
        let tagged = Tagged::new(images, local);
        let is_own = |repository: &&String| {
            let host = repository.split_once('/').map_or("", |(host, _)| host);
            self.own_hosts.iter().any(|own| own == host)
        };
        let others =
            tagged.repositories.iter().filter(|repository| !is_own(repository) && !is_decrypted(repository));
        let listed = others.filter_map(|repository| tagged.listed(repository));
        let listed: BTreeSet<_> = listed.filter(|name| self.may_pull(principal, name.as_str())).collect();
        listed.into_iter().collect()
    }

    /// With access rules, refuses to load an image under a name that differs from the listed one. The rules allowed a
    /// push to the repository in the request, but apply to the engine's repository by its listed name.
    pub(super) async fn check_pushed_name(&self, search: &Search, load: &Load) -> Result<(), LoadError> {
        if !self.access.has_rules() {
            return Ok(());
        }
        let Some(target) = search.repositories.first() else { return Ok(()) };
        let [one, other] = ruled_either_way(target, search.driver.traits().names_local);
        let tagged = self.tagged_if(one != other, &search.driver).await;
        let name = tagged.map_err(|error| LoadError::Unavailable(error.to_string()))?.ruled(target);
        let pushed = load.context.repository.as_str();
        if name == pushed {
            return Ok(());
        }
        Err(LoadError::OtherName(format!(
            "a push to {pushed} would replace the image that is listed as {name}: push to that name, to which the access rules apply"
        )))
    }

    /// The engine's current repositories if `is_needed`; otherwise none.
    async fn tagged_if(&self, is_needed: bool, driver: &Arc<dyn Driver>) -> Result<Tagged, SourceError> {
        let images = if is_needed { self.noted(driver, driver.images().await)? } else { Vec::new() };
        Ok(Tagged::new(&images, driver.traits().names_local))
    }
}
