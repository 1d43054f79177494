//! Searches the tags and digests that only other members of a swarm store.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use dockless_access::Caller;
use dockless_local::Error;
use dockless_oci::{Reference, RepositoryName};
use futures_util::stream::{self, StreamExt as _};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::search::Search;
use super::{EXAMINED_MAX, ListOrder};
use crate::contents::Contents;
use crate::contents::summaries::{KIND, Question};
use crate::stored::catalog::prefixes;

/// The maximum number of repositories in the answer of one member.
const FOUND_MAX: usize = 200;

/// The members that are asked at once, and how long each may take. A user waits for them.
const MEMBERS_AT_ONCE: usize = 64;
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// The tags and digests that match, in repositories whose names do not.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Matches {
    found: BTreeMap<RepositoryName, Vec<String>>,
    is_cut: bool,
}

impl Contents {
    /// The images that other members find, and an error if some may be missing. `names` are repositories of those
    /// members.
    pub(super) async fn search_elsewhere(
        &self,
        text: &str,
        names: &[RepositoryName],
    ) -> (HashMap<RepositoryName, Vec<Reference>>, Result<(), Error>) {
        let ask = |member: String| async move {
            // A request is always about a repository that both members share.
            let Some(name) = names.iter().find(|name| self.jobs.shares_with(&member, name)) else {
                return Ok(None);
            };
            self.holders
                .ask::<Matches>(
                    &member,
                    (KIND, json!(Question::Search(text.to_owned()))),
                    name,
                    ANSWER_WITHIN,
                )
                .await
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

    /// Searches the repositories that this node shares with a member.
    pub(crate) async fn search_for(&self, member: String, text: String) -> Result<Matches, Error> {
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
