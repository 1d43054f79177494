//! `dockless swarm merge` and `resolve`: members with separate accounts begin to share them.
//!
//! Accounts and settings are stored as rows of a table. A *sharer* is a member that already uses the swarm's shared
//! table. An *offer* is the separate state of a node that permits the merge.

pub(crate) mod effects;

use std::sync::{Arc, OnceLock, Weak};

use dockless_accounts::{Exchange, require_logins};
use dockless_meta::NodeId;
use dockless_oci::Digest;
use dockless_peers::calls::{self, Call};
use dockless_peers::wire::accounts::Standpoint;
use dockless_peers::{PeerError, Private, Request, Response, fingerprint, label};
use dockless_registry::access::merge::{self, OwnState, TOKEN_KEY_ROWS, Table};
use dockless_rest::nodes::{MergePlan, MergedMember};
use futures_util::StreamExt as _;
use http::StatusCode;
use serde::Serialize;

use crate::connection::Connection;
use crate::error::{MergeError, SwarmError};
use crate::merge::effects::Forecast;

/// The number of members that are asked at the same time.
const ASKED_AT_ONCE: usize = 16;

/// What the members have answered.
#[derive(Default)]
struct Survey {
    sharers: Vec<NodeId>,
    offers: Vec<(NodeId, OwnState)>,
    /// For each member that takes no part, its name and the reason.
    left_out: Vec<String>,
}

/// Merges the accounts of this node and of other members.
pub(crate) struct Merges {
    pub(crate) connection: Arc<Connection>,
    pub(crate) forecast: OnceLock<Weak<dyn Forecast>>,
}

impl Merges {
    /// Plans the merge of the accounts of this node and of the members that permit it. Carries out the merge if
    /// `confirmed` is the id of that plan.
    pub(crate) async fn merge_accounts(&self, confirmed: Option<&str>) -> Result<MergePlan, SwarmError> {
        if self.connection.settings.is_agent {
            return Err(MergeError::Agent.into());
        }
        let store = &self.connection.accounts.store;
        let exchange = self.connection.accounts.exchange().ok_or(SwarmError::Alone)?;
        let Survey { sharers, mut offers, left_out } = survey(&exchange).await;
        let own_id = exchange.peers.discovery.id();
        // Get the shared table. If this node does not have it, this node's own accounts become the first offer.
        let (sharer, shared) = match store.read(Table::clone).await {
            Some(table) => (Some(own_id), table),
            None => {
                offers.insert(0, (own_id, part_for_plan(store.own_state()?)));
                shared_table(&exchange, &sharers).await?
            }
        };

        // Merge into a copy of the table, which reveals the conflicts and additions of each node.
        let mut plan = MergePlan { left_out, ..MergePlan::default() };
        let mut merged = shared.clone();
        for (node, state) in &offers {
            let name =
                if *node == own_id { "this node".to_owned() } else { label(&exchange.peers.member(node)) };
            let findings = merged.adopt(state, store.now(store.new_writer()));
            let findings = findings.map_err(|error| MergeError::Unreadable(name.clone(), error))?;
            let conflicts = findings.conflicts;
            let additions = findings.additions;
            plan.members.push(MergedMember {
                id: node.to_string(),
                name,
                conflicts,
                additions,
                problem: None,
            });
        }
        plan.id = checksum(&plan.members);

        // Without a confirmation, only show the plan.
        match confirmed {
            None if offers.is_empty() => return Ok(plan),
            None => {
                if self.connection.access.accounts().is_some() {
                    require_logins(&mut merged, store.now(store.new_writer()));
                }
                let effects =
                    Box::pin(self.effects_of_merge(&exchange, (sharer, &shared), &offers, &merged)).await;
                return Ok(MergePlan { effects, ..plan });
            }
            Some(id) if id != plan.id => return Err(MergeError::Outdated.into()),
            Some(_) => drop(exchange),
        }

        // Carry out the plan. If this node takes part, it is the first of the `offers`.
        let mut shared = Some(shared);
        for ((node, state), member) in offers.iter().zip(&mut plan.members) {
            let expected = checksum(&state.rows);
            if let Some(table) = shared.take()
                && *node == own_id
            {
                self.begin_sharing(table, expected).await?;
                self.connection.announce_anew().await?;
            } else {
                let exchange = self.connection.accounts.exchange().ok_or(SwarmError::Alone)?;
                exchange.peers.discovery.reach(node).await;
                let done = exchange.ask(node, calls::MergeAccounts::request(&expected)).await;
                member.problem = done.err().map(|error| error.to_string());
            }
        }
        Ok(MergePlan { merged: true, ..plan })
    }

    /// Merges this node's accounts into the shared `table`. `expected` is the checksum that they had in the plan.
    async fn begin_sharing(&self, table: Table, expected: String) -> Result<(), SwarmError> {
        let _changing = self.connection.changing.lock().await;
        let swarm = fingerprint(&self.connection.running().ok_or(SwarmError::Alone)?.token);
        let is_expected = move |own: &OwnState| checksum(&part_for_plan(own.clone()).rows) == expected;
        // Make requests wait until this node has caught up with the other sharers.
        self.connection.accounts.freshness.doubt();
        self.connection.accounts.store.begin(table, swarm, is_expected).await?;
        self.connection.accounts.set_unconfirmed(false);
        tracing::info!("this node now shares its accounts and settings with its swarm");
        Ok(())
    }

    /// Resolves the conflicts in which two accounts had one of these `names`. Removes the account that lost the name,
    /// and gives its repositories to the account that kept the name.
    pub(crate) async fn resolve_conflicts(&self, names: Vec<String>) -> Result<(), SwarmError> {
        self.connection.running().ok_or(SwarmError::Alone)?;
        let conflicts = self.connection.accounts.store.conflicts();
        if let Some(name) = names.iter().find(|name| conflicts.iter().all(|conflict| conflict.name != **name))
        {
            return Err(MergeError::NoConflict(name.clone()).into());
        }
        let resolve =
            move |table: &mut Table, now| names.iter().for_each(|name| table.resolve_conflict(name, now));
        let keys = self.connection.accounts.store.edit(resolve).await?;
        Ok(self.connection.accounts.acknowledge_rows(&keys).await?)
    }

    /// Handles the calls with the permission `Accounts`.
    pub(crate) async fn answer_accounts(&self, node: &NodeId, call: Call, request: &Request) -> Response {
        let Some(exchange) = self.connection.accounts.exchange() else {
            return Response::unknown();
        };
        if self.connection.settings.is_agent {
            return Response::unknown();
        }
        let answered = match call {
            Call::SendAccounts => return exchange.on_notice(node, &request.body).await,
            Call::ListAccounts => return exchange.on_page_request(&request.body).await,
            Call::ShowOwnAccounts => {
                self.standpoint().map(|standpoint| calls::ShowOwnAccounts::respond(&standpoint))
            }
            Call::MergeAccounts => self.merge_for(&exchange, node, &request.body).await,
            Call::ForecastMerge => self.outlook_for(&exchange, &request.body).await,
            _ => return Response::unknown(),
        };
        answered.unwrap_or_else(|error| {
            tracing::warn!(%error, "merging the accounts for another member failed; run `dockless swarm merge` here");
            Response::refusal(StatusCode::SERVICE_UNAVAILABLE, &error.to_string())
        })
    }

    /// Decides whether other members may merge this node's accounts. Having the swarm's token must not give access to
    /// data that this node hides from members.
    fn standpoint(&self) -> Result<Standpoint, SwarmError> {
        let store = &self.connection.accounts.store;
        let has_nothing_private = !self.connection.access.required() && !store.has_own_state()?;
        Ok(if store.is_sharing() {
            Standpoint::Shares
        } else if self.connection.settings.private == Private::Members || has_nothing_private {
            Standpoint::Offers(part_for_plan(store.own_state()?))
        } else {
            Standpoint::Refuses
        })
    }

    /// Tells another member which effects a planned merge would have on this node.
    async fn outlook_for(&self, exchange: &Exchange, body: &[u8]) -> Result<Response, SwarmError> {
        let (Standpoint::Shares | Standpoint::Offers(_), Some(question)) =
            (self.standpoint()?, calls::ForecastMerge::read(body))
        else {
            return Ok(Response::refusal(StatusCode::FORBIDDEN, "only its own operator merges this node"));
        };
        Ok(Box::pin(self.outlook(exchange, question))
            .await
            .map_or_else(Response::unknown, |outlook| calls::ForecastMerge::respond(&outlook)))
    }

    /// Merges this node's accounts at the request of `node`, and sends the result to `node`.
    async fn merge_for(
        &self,
        exchange: &Exchange,
        node: &NodeId,
        body: &[u8],
    ) -> Result<Response, SwarmError> {
        let (Standpoint::Offers(_), Some(expected)) = (self.standpoint()?, calls::MergeAccounts::read(body))
        else {
            return Ok(Response::refusal(StatusCode::FORBIDDEN, "only its own operator merges this node"));
        };
        let unreachable = |error: PeerError| MergeError::Unreachable(error.to_string());
        self.begin_sharing(exchange.table_of(node).await.map_err(unreachable)?, expected).await?;
        // Hold the lock so that this node does not reconnect yet: the next member to merge must find these accounts on
        // `node`.
        let _changing = self.connection.changing.lock().await;
        exchange.hand_to(node).await.map_err(unreachable)?;
        Ok(calls::MergeAccounts::respond(&true))
    }
}

async fn survey(exchange: &Exchange) -> Survey {
    let mut asking = Vec::new();
    for member in exchange.peers.discovery.members() {
        asking.push(async move {
            let answer = exchange.ask(&member.node, calls::ShowOwnAccounts::request(&())).await;
            (member, answer)
        });
    }
    let mut answers = futures_util::stream::iter(asking).buffered(ASKED_AT_ONCE);
    let mut survey = Survey::default();
    while let Some((member, answer)) = answers.next().await {
        let why = match answer {
            Ok(Standpoint::Offers(own)) => {
                survey.offers.push((member.node, own));
                continue;
            }
            Ok(Standpoint::Shares) => {
                // Sharers that have answered go first, because the table is requested in this order.
                survey.sharers.insert(0, member.node);
                continue;
            }
            Err(_) if member.shares_accounts => {
                survey.sharers.push(member.node);
                continue;
            }
            Ok(Standpoint::Refuses) => {
                "it keeps its private data from members: run `dockless swarm merge` there".into()
            }
            Err(error) => format!("{error}: run `dockless swarm merge` again when it answers"),
        };
        survey.left_out.push(format!("{}: {why}", label(&member)));
    }
    survey
}

/// The records that the swarm shares already, and the member that has sent them. Without sharers, the table is empty.
async fn shared_table(
    exchange: &Exchange,
    sharers: &[NodeId],
) -> Result<(Option<NodeId>, Table), MergeError> {
    let mut outcome = Ok((None, Table::default()));
    for node in sharers.iter().take(ASKED_AT_ONCE) {
        outcome = exchange
            .table_of(node)
            .await
            .map(|table| (Some(*node), table))
            .map_err(|error| MergeError::Unreachable(error.to_string()));
        if outcome.is_ok() {
            break;
        }
    }
    outcome
}

/// The part of a node's state that a plan depends on. Token keys are reduced to their names.
fn part_for_plan(mut own: OwnState) -> OwnState {
    own.rows.retain(|key, text| {
        if key.starts_with(TOKEN_KEY_ROWS) {
            text.clear();
        }
        let is_order = dockless_meta::RowKind::of(key) == Some(dockless_meta::RowKind::RuleOrder);
        is_order || merge::is_own_state(key) || key == merge::LOGINS_ROW || key.starts_with(TOKEN_KEY_ROWS)
    });
    own
}

fn checksum(value: &impl Serialize) -> String {
    Digest::sha256(&serde_json::to_vec(value).unwrap_or_default()).hex()[..32].to_owned()
}
