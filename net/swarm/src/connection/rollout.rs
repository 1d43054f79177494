//! Collects each member's progress with the layers that are being transferred, to show a rollout to the operator.
//!
//! A rollout is the pull of an image by many members at once. The members then exchange pieces of its layers with each
//! other.

use std::collections::BTreeSet;

use dockless_meta::NodeId;
use dockless_oci::{Digest, Reference};
use dockless_peers::calls;
use dockless_peers::{Request, Response, label};
use dockless_registry::Error;
use dockless_rest::nodes::{NodeProgress, Rollout, Transfer};
use dockless_transport::Member;
use futures_util::future::join_all;

use super::Running;
use crate::reports::{LAYERS_MAX, MEMBERS_MAX};

impl Running {
    /// The layers that this node exchanges or downloads now.
    pub(crate) fn transfers(&self) -> Vec<Transfer> {
        let mut transfers = self.pieces.transfers(|node: &NodeId| label(&self.peers.member(node)));
        self.downloader.direct.add_to(&mut transfers);
        transfers
    }

    /// The part of this node's progress report that reveals no repository name: the bytes recently received from each
    /// member, and the number of repositories that lack replicas.
    fn report(&self) -> NodeProgress {
        let mut senders =
            Vec::from_iter(self.peers.recent_senders.list(self.peers.runtime.clock.monotonic()));
        senders.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        let named =
            senders.iter().take(MEMBERS_MAX).map(|(node, bytes)| (label(&self.peers.member(node)), *bytes));
        NodeProgress {
            received: named.collect(),
            lacking_replicas: Some(self.safety.lasting_shortage().map_or(0, |(count, _)| count)),
            ..NodeProgress::default()
        }
    }

    /// Asks the members which layers they are transferring, and which of those layers they have already stored.
    pub(crate) async fn rollout(&self) -> Result<Rollout, Error> {
        let transfers = self.transfers();
        let mut members = self.peers.connected();
        let partners: BTreeSet<String> = transfers
            .iter()
            .flat_map(|transfer| transfer.received.keys().chain(transfer.sent.keys()))
            .cloned()
            .collect();
        // Put this node's transfer partners first, because only `MEMBERS_MAX` members are asked.
        members.sort_by_cached_key(|member| !partners.contains(&label(member)));
        let unasked = members.len().saturating_sub(MEMBERS_MAX);
        members.truncate(MEMBERS_MAX);

        // Ask about the layers that the previous call found. If the answers reveal further layers, ask a second time.
        let previous_layers = self.reports.layers.lock().clone();
        let mut answers =
            join_all(members.iter().map(|member| self.reports.of(member.node, &previous_layers))).await;
        let all_transfers =
            transfers.iter().chain(answers.iter().flatten().flat_map(|progress| &progress.transfers));
        let layers: BTreeSet<&Digest> = all_transfers.map(|transfer| &transfer.digest).collect();
        let layers: BTreeSet<Digest> = layers.into_iter().take(LAYERS_MAX).cloned().collect();
        self.reports.layers.lock().clone_from(&layers);
        if !layers.is_subset(&previous_layers) {
            answers = join_all(members.iter().map(|member| self.reports.of(member.node, &layers))).await;
        }

        let view = self.peers.registry.stored().view()?;
        let mut stored = Vec::new();
        for digest in layers {
            if !view.blob_holders(&digest, None, 1)?.is_empty() {
                stored.push(digest);
            }
        }
        let mut own = self.peers.member(&self.peers.discovery.id());
        own.name.clone_from(&self.peers.sharing.settings.name);
        let mut rollout = Rollout {
            nodes: vec![NodeProgress { node: label(&own), transfers, stored, ..self.report() }],
            silent: Vec::new(),
            unasked,
        };
        for (member, answer) in members.iter().zip(answers) {
            match answer {
                Some(progress) => rollout.nodes.push(NodeProgress { node: label(member), ..progress }),
                None => rollout.silent.push(label(member)),
            }
        }
        Ok(rollout)
    }

    /// Answers `GET progress?layers=DIGEST,DIGEST` with this node's progress, limited to the repositories that the
    /// asking member may read.
    pub(crate) fn answer_progress(
        &self,
        member: Option<&Member>,
        request: &Request,
    ) -> Result<Response, Error> {
        let mut progress = NodeProgress { transfers: self.transfers(), ..self.report() };
        progress.transfers.retain(|transfer| self.peers.sharing.may_read(member, &transfer.repository));
        progress.transfers.truncate(LAYERS_MAX);
        let layers = request.get("layers").unwrap_or_default().split(',').take(LAYERS_MAX);
        for digest in layers.filter_map(|text| Digest::parse(text).ok()) {
            if self.peers.sharing.has(member, &Reference::Digest(digest.clone()))? {
                progress.stored.push(digest);
            }
        }
        Ok(calls::ShowProgress::respond(&progress))
    }
}
