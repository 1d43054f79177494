//! Forecasts what a merge of accounts means for the repositories of each side. A side is a node with separate accounts,
//! or the group of members that already share theirs.
//!
//! Each side is asked, because no other side knows its private repositories. The request contains the rows (account and
//! settings records) that would change, without any secret.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use dockless_accounts::Exchange;
use dockless_meta::NodeId;
use dockless_oci::{Digest, RepositoryName};
use dockless_peers::calls;
use dockless_peers::label;
use dockless_peers::wire::accounts::{Outlook, Question};
use dockless_registry::access::merge::{OwnState, Table};
use dockless_rest::settings::{Effect, EffectKind};
use dockless_runtime::async_trait;

use super::Merges;

/// The maximum size of a request. Members read at most 1 MiB.
const QUESTION_BYTES_MAX: usize = 900 << 10;

/// The number of tags that a member sends for the comparison.
const TAGS_MAX: usize = 20_000;

/// Predicts the effects that changed accounts and settings would have on this node.
#[async_trait]
pub trait Forecast: Send + Sync {
    /// The part of a row that the effects depend on, without secrets; `None` if they do not depend on the row.
    fn relevant_part(&self, key: &str, text: &str) -> Option<String>;

    /// The repositories that the rules of this node apply to. If the list may be incomplete, the `Effect` says why.
    async fn repositories(&self) -> (Vec<RepositoryName>, Option<Effect>);

    /// The effects of changing `rows` on these `repositories`. Each value in `rows` is the new relevant part of the
    /// row, or `None` if the row would be deleted.
    async fn effects(
        self: Arc<Self>,
        rows: BTreeMap<String, Option<String>>,
        repositories: Vec<RepositoryName>,
    ) -> Vec<Effect>;
}

fn hash(repository: &str) -> String {
    Digest::sha256(repository.as_bytes()).hex()[..16].to_owned()
}

fn rows_of(table: &Table) -> BTreeMap<String, String> {
    let rows = table.keys("").flat_map(|key| table.rows(key));
    rows.filter_map(|(key, text)| Some((key, text?))).collect()
}

impl Merges {
    /// Collects the effects of the `merged` table on each side. `offers` are the nodes with separate accounts. The
    /// member `sharer` answers for the swarm, whose current table is `shared`.
    pub(super) async fn effects_of_merge(
        &self,
        exchange: &Exchange,
        (sharer, shared): (Option<NodeId>, &Table),
        offers: &[(NodeId, OwnState)],
        merged: &Table,
    ) -> Vec<Effect> {
        let Some(forecast) = self.forecast.get().and_then(Weak::upgrade) else { return Vec::new() };
        let relevant = |rows: &BTreeMap<String, String>| -> BTreeMap<String, String> {
            rows.iter()
                .filter_map(|(key, text)| Some((key.clone(), forecast.relevant_part(key, text)?)))
                .collect()
        };
        let after = relevant(&rows_of(merged));
        let of_swarm = rows_of(shared);
        let sides = sharer.map(|node| (node, &of_swarm)).into_iter();
        let mut effects = Vec::new();
        // The digests that the sides have for each repository and tag. More than one digest is a conflict.
        let mut images = BTreeMap::<(String, String), BTreeSet<Digest>>::new();
        for (node, rows) in sides.chain(offers.iter().map(|(node, own)| (*node, &own.rows))) {
            let before = relevant(rows);
            let differing =
                before.keys().chain(after.keys()).filter(|key| before.get(*key) != after.get(*key));
            let repositories_of_others = offers
                .iter()
                .filter(|(other, _)| *other != node)
                .flat_map(|(_, state)| state.repositories.keys());
            let question = Question {
                rows: differing.map(|key| (key.clone(), after.get(key).cloned())).collect(),
                repositories: repositories_of_others
                    .chain(images.keys().map(|(name, _)| name))
                    .map(|name| hash(name))
                    .collect(),
            };
            let side = if Some(node) == sharer {
                "in the swarm".to_owned()
            } else if node == exchange.peers.discovery.id() {
                "on this node".to_owned()
            } else {
                format!("on {}", label(&exchange.peers.member(&node)))
            };
            let outlook =
                self.ask_for_outlook(exchange, &node, question).await.unwrap_or_else(|why| Outlook {
                    effects: vec![Effect::new(
                        EffectKind::Unknown,
                        format!("the effects are unknown, because {why}"),
                    )],
                    ..Outlook::default()
                });
            for effect in outlook.effects {
                effects.push(Effect::new(effect.kind, format!("{side}, {}", effect.description)));
            }
            for (repository, tags) in outlook.tags {
                for (tag, digest) in tags {
                    images.entry((repository.clone(), tag)).or_default().insert(digest);
                }
            }
        }
        images.retain(|_, digests| digests.len() > 1);
        let replaced: Vec<_> = images.keys().map(|(repository, tag)| format!("{repository}:{tag}")).collect();
        if !replaced.is_empty() {
            let description = format!(
                "these tags name different images, of which one replaces the other: {}",
                Effect::listed(&replaced)
            );
            effects.push(Effect::new(EffectKind::Replaced, description));
        }
        effects.sort_by_key(|effect| effect.kind);
        effects
    }

    /// Asks a node for the effects on its side. The error text completes "the effects are unknown, because".
    async fn ask_for_outlook(
        &self,
        exchange: &Exchange,
        node: &NodeId,
        question: Question,
    ) -> Result<Outlook, String> {
        if *node == exchange.peers.discovery.id() {
            return self.outlook(exchange, question).await.ok_or_else(|| "this node is stopping".to_owned());
        }
        let request = calls::ForecastMerge::request(&question);
        if request.size() > QUESTION_BYTES_MAX {
            return Err("too many accounts or repositories differ".to_owned());
        }
        let answer = exchange.ask(node, request).await;
        answer.map_err(|error| format!("asking the member failed: {error}"))
    }

    /// Answers a question about this node's side. Returns `None` if the node is stopping.
    pub(super) async fn outlook(&self, exchange: &Exchange, question: Question) -> Option<Outlook> {
        let forecast = self.forecast.get()?.upgrade()?;
        let (repositories, gap) = forecast.repositories().await;
        let mut outlook = Outlook { effects: Vec::from_iter(gap), ..Outlook::default() };
        let mut room = TAGS_MAX;
        for repository in
            repositories.iter().filter(|name| question.repositories.contains(&hash(name.as_str())))
        {
            let tags = async {
                let (view, _) =
                    exchange.peers.registry.contents().repository(repository).await.ok()?.complete().ok()?;
                let tags = view.first_tags(room).ok()?;
                let is_whole = view.tag_count().ok()? == tags.len() as u64;
                let image = |tag: dockless_oci::Tag| Some((tag.to_string(), view.tag(&tag).ok()??));
                if is_whole { tags.into_iter().map(image).collect::<Option<BTreeMap<_, _>>>() } else { None }
            };
            let Some(tags) = tags.await else {
                let description = format!("the tags of {repository} and of later names were not compared");
                outlook.effects.push(Effect::new(EffectKind::Unknown, description));
                break;
            };
            room = room.saturating_sub(tags.len());
            outlook.tags.insert(repository.to_string(), tags);
        }
        outlook.effects.extend(forecast.effects(question.rows, repositories).await);
        Some(outlook)
    }
}
