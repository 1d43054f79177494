//! The catalog: the list of the repositories that a caller may see. It covers this node and its *sources*: the other
//! member nodes of the registry, upstream registries and container engines.

use dockless_access::Caller;
use dockless_local::{Checked, Error, Page};
use dockless_oci::RepositoryName;
use dockless_runtime::BoxFuture;

use super::Contents;
use crate::stored::catalog::SearchTerms;

impl Contents {
    /// One page of the repositories whose names contain all `terms`. Only repositories that have a manifest and that
    /// the caller may see are listed.
    ///
    /// The page is in byte order, and begins after the name `last`, which need not exist. It has at most `n` items, and
    /// never more than `PAGE_ITEMS_MAX`. A page can be shorter or even empty although the list continues.
    pub fn search<'a>(
        &'a self,
        caller: &'a Caller,
        terms: &'a SearchTerms,
        n: Option<usize>,
        last: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Checked<Page<RepositoryName>>, Error>> {
        // `|_| true` selects every kind of source.
        let list = self.list_of_repositories(self.stored.search_with(|_| true, caller, terms, n, last));
        self.without_partial::<RepositoryName>(|name| name, list)
    }

    /// All repositories, read with the permissions of an administrator.
    pub fn repositories(&self) -> BoxFuture<'_, Result<Checked<Vec<RepositoryName>>, Error>> {
        let read = async move {
            let owner = Caller::administrator();
            let terms = SearchTerms::default();
            let mut all = Vec::new();
            let mut checked = Checked::current(());
            let mut last = None::<String>;
            loop {
                let page = self.stored.search_with(|_| true, &owner, &terms, None, last.as_deref()).await?;
                let (page, completeness) = page.with_gap();
                checked = checked.and(completeness);
                all.extend(page.items);
                let Some(next) = page.next else { return Ok(checked.map(|()| all)) };
                last = Some(next);
            }
        };
        self.list_of_repositories(Box::pin(read))
    }

    /// Whether any repository begins with `name/`, or with `UPSTREAM/name/` for a mirrored registry. Reachable members
    /// and container engines are searched too.
    pub async fn has_namespace(&self, name: &str) -> Result<bool, Error> {
        let owner = Caller::administrator();
        let terms = SearchTerms::default();
        let mirrored =
            self.fetcher.sources.upstream_names().into_iter().map(|upstream| format!("{upstream}/{name}/"));
        let prefixes: Vec<_> = mirrored.chain([format!("{name}/")]).collect();
        for prefix in prefixes {
            // Names are sorted, so it is enough to check the first name after the prefix.
            let next = self.stored.search_with(|_| true, &owner, &terms, Some(1), Some(&prefix)).await?;
            let (next, _) = next.with_gap();
            if next.items.iter().any(|found| found.as_str().starts_with(&prefix)) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
