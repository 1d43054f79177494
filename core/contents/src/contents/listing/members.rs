//! Searches the tags and digests that only other members of a swarm store.
//!
//! A swarm is a group of nodes, its members, each of which stores only a part of the registry. A member need not share
//! every repository with every other member.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use dockless_access::Caller;
use dockless_local::Error;
use dockless_oci::{Reference, RepositoryName};
use futures_util::stream::{self, StreamExt as _};
use serde::{Deserialize, Serialize};

use super::search::Search;
use super::{EXAMINED_MAX, ListOrder};
use crate::contents::Contents;
use crate::jobs::RepositoryQuestion;
use crate::stored::catalog::prefixes;

/// The maximum number of repositories in the answer of one member.
const FOUND_MAX: usize = 200;

/// The maximum number of members that are asked at once.
const MEMBERS_AT_ONCE: usize = 64;

/// Asks for the tags and digests that match a text. A user is waiting.
const SEARCH: RepositoryQuestion<String, Matches> =
    RepositoryQuestion::new("summaries/search", Duration::from_secs(3));

/// The answer of one member to a search.
#[derive(Default, Serialize, Deserialize)]
struct Matches {
    /// The matching tags and digests of each repository. A repository whose name alone matches is not listed.
    found: BTreeMap<RepositoryName, Vec<String>>,
    /// Whether the search stopped before it had examined all repositories.
    is_cut: bool,
}

impl Contents {
    /// Asks the other members to search for `text`. Returns the images that they find, and an error if some may be
    /// missing.
    ///
    /// `names` lists repositories that exist outside this node. It is used only to address the requests.
    pub(super) async fn search_elsewhere(
        &self,
        text: &str,
        names: &[RepositoryName],
    ) -> (HashMap<RepositoryName, Vec<Reference>>, Result<(), Error>) {
        let ask = |member: String| async move {
            // Pick any repository that both members share, because every request between members must name one.
            let Some(name) = names.iter().find(|name| self.jobs.shares_with(&member, name)) else {
                return Ok(None);
            };
            self.holders.ask(&SEARCH, &member, name, &text.to_owned()).await
        };
        let mut answers =
            stream::iter(self.holders.storage_members()).map(ask).buffer_unordered(MEMBERS_AT_ONCE);
        let mut all = HashMap::new();
        let mut completeness = Ok(());
        while let Some(answer) = answers.next().await {
            let Matches { found, is_cut } = match answer {
                Ok(matches) => matches.unwrap_or_default(),
                Err(_) => Matches { is_cut: true, ..Matches::default() },
            };
            if is_cut {
                let why =
                    "a member of the swarm has not searched all of its images: try again, or with more words";
                completeness = Err(Error::Unavailable(why.to_owned()));
            }
            for (name, images) in found {
                all.insert(name, images.iter().filter_map(|image| Reference::parse(image).ok()).collect());
            }
        }
        (all, completeness)
    }

    pub(crate) fn answer_searches(self: &Arc<Self>) {
        SEARCH.answer(&self.jobs, self, |this, asker, text| async move {
            Ok(this.search_for(asker.member, text).await?)
        });
    }

    /// Answers the search of another member. Only the repositories that this node shares with that member are reported.
    async fn search_for(&self, member: String, text: String) -> Result<Matches, Error> {
        let mut index = self.listing.0.clone().lock_owned().await;
        let view = self.local.view()?;
        let jobs = self.jobs.clone();
        let search = move || -> Result<_, Error> {
            index.update(&view)?;
            let search = Search::new(&text, &view)?;
            let mut matches = Matches::default();
            let caller = Caller::administrator();
            let pulls = HashMap::new();
            for (examined, (_, name)) in
                index.places(ListOrder::Name, &prefixes(&caller), &pulls, None).enumerate()
            {
                if examined == EXAMINED_MAX || matches.found.len() == FOUND_MAX {
                    matches.is_cut = true;
                    break;
                }
                let Some(entry) = index.entry(&name) else { continue };
                let found = search.find(&view, &name, entry)?;
                if !found.is_empty() && jobs.shares_with(&member, &name) {
                    matches.found.insert(name, found.iter().map(|image| image.as_str().to_owned()).collect());
                }
            }
            Ok(matches)
        };
        self.local.runtime.blocking("search for a member", search).await?
    }
}
