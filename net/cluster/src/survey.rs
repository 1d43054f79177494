//! The survey: every second, a member asks all other members for their status. From the answers, the member learns
//! their addresses, releases and settings, and whether it still belongs to the cluster. The survey bypasses the raft,
//! because it must work without a quorum.
//!
//! Each member sends an *announcement* with its addresses and its *profile* (its settings and the format versions that
//! it understands). The *roster* is the file in which this node stores the profiles. A *record* is an encoded command
//! in the raft log.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dockless_transport::Incompatible;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use parking_lot::Mutex;

use crate::entry::Node;
use crate::jobs::FailedSurveys;
use crate::member_error::MemberError;
use crate::message::{Answer, Request, Seen};
use crate::profile::{Announcement, Profile, Versions};
use crate::raft_member::RaftMember;
use crate::roster::Exclusion;

/// The interval of surveys, which bounds how long a changed address or setting stays unknown.
const SURVEY_EVERY: Duration = Duration::from_secs(1);

/// How long a member may take to answer. The first election after a start waits this long for a dead machine.
const ANSWER_MAX: Duration = Duration::from_millis(1_500);

/// How long to wait for an answer at the previous address of a member that announces a new one. The member waits
/// meanwhile, so this limit is shorter than [`ANSWER_MAX`].
const PREVIOUS_ADDRESS_MAX: Duration = Duration::from_secs(1);

/// Whether an answer proves that the cluster has committed the removal of this member. `applied` is the last log entry
/// that this member has applied.
///
/// A node that is behind may not have heard of this member yet.
fn proves_removal(seen: &Seen, applied: u64) -> bool {
    !seen.knows_you && seen.applied >= applied
}

/// Asks the other members for their status and profile, and finds the members that have moved.
pub(crate) struct Survey {
    pub(crate) member: Arc<RaftMember>,
    /// Addresses of members from the configuration or from a token.
    pub(crate) seeds: Mutex<Vec<String>>,
    /// For each other member, the number of surveys in a row in which it did not answer or accepted no changes.
    pub(crate) failed_surveys: Mutex<FailedSurveys>,
    /// Whether the leader sent a record of a later release.
    pub(crate) is_outdated: AtomicBool,
}

impl Survey {
    /// Repeats the survey until the node stops, and logs each new problem once.
    pub(crate) async fn keep_surveying(self: Arc<Self>) {
        let mut reported = Vec::new();
        let mut worker = self.member.worker("storing the list of members", SURVEY_EVERY);
        while worker.next_round().await {
            worker.record(&self.survey().await);
            let problems = self.all_problems();
            for problem in problems.iter().filter(|problem| !reported.contains(*problem)) {
                tracing::warn!("{problem}");
            }
            reported = problems;
        }
    }

    /// Exchanges announcements with all other members. Fails only if the roster cannot be saved.
    pub(crate) async fn survey(&self) -> io::Result<()> {
        // A node is admitted once it has received the cluster's state. Read that flag first, so that `applied` includes
        // the log entry that admitted this node.
        let was_admitted = self.member.is_admitted();
        let applied = self.member.applied();
        let others = self.member.others();
        let asking: Vec<_> = others.iter().map(|(id, node)| self.survey_member(*id, node).boxed()).collect();
        let answers = join_all(asking).await;

        // Record which members answer and accept changes. This node is behind if another member accepts changes while
        // this node cannot.
        let writable = answers.iter().map(|seen| seen.as_ref().is_some_and(|seen| seen.writable));
        let is_behind = self.member.check().is_err() && writable.clone().any(|is_writable| is_writable);
        self.member.contact.note_answers(is_behind);
        let survey = others.keys().copied().zip(writable);
        self.failed_surveys.lock().record(survey);
        let answered = others.keys().zip(&answers).filter_map(|(id, seen)| Some((*id, seen.as_ref()?)));
        let leader = self.member.leader().map(|leader| leader.node_id);
        self.member.leader_reach.on_survey(
            self.member.id,
            leader,
            &self.member.members(),
            &answered.collect(),
        );
        self.member.filling.on_survey(&answers);
        // Called for its side effect: it records when this new member has copied everything.
        self.member.is_filling();

        // Learn from the answers whether this node is excluded, and which candidates it may vote for. A floor is the
        // highest log entry that another member has applied; this node votes for no candidate with a shorter log. The
        // raft groups of the metadata (the ledger) and of volumes each have a floor.
        let mut ledger_floor = 0;
        let mut volumes_floor = 0;
        let mut is_duplicate = false;
        let mut silent = Vec::new();
        for (node, seen) in others.values().zip(answers) {
            let Some(seen) = seen else {
                silent.push(Node::at(node.addresses.clone()));
                continue;
            };
            if was_admitted && proves_removal(&seen, applied) {
                self.member.exclude(Exclusion::Removed);
            }
            is_duplicate |= seen.excludes_you == Some(Exclusion::Duplicate);
            if !seen.excluded {
                ledger_floor = ledger_floor.max(seen.applied);
                volumes_floor = volumes_floor.max(seen.volumes_applied);
            }
        }
        self.member.is_duplicate.store(is_duplicate, Ordering::Relaxed);
        self.member.election_floor.set(self.member.exclusion().is_none().then_some(ledger_floor));
        self.member.volumes.election_floor.set(self.member.exclusion().is_none().then_some(volumes_floor));

        if was_admitted && !silent.is_empty() {
            self.search(silent).await;
        }

        // Update the roster: the profiles, and the newest record version that all members understand.
        let others = self.member.others();
        self.member.peers.refused.lock().retain(|key, _| others.values().any(|node| node.key == *key));
        let record_versions = others.keys().map(|id| self.member.versions_of(*id).records);
        let common_version = record_versions.fold(Versions::OWN.records, u8::min);
        self.member.roster.update(|roster| {
            roster.profiles.retain(|id, _| others.contains_key(id));
            if was_admitted {
                roster.records_in_use = roster.records_in_use.max(common_version);
            }
        });
        let saved =
            if self.member.stopping.is_requested() { Ok(()) } else { self.member.roster.save().await };
        self.member.contact.note_surveyed();
        saved
    }

    /// Exchanges announcements with a member. Returns its status, unless it does not answer or is refused.
    async fn survey_member(&self, id: u64, node: &Node) -> Option<Seen> {
        let seen = self.announce_to(node).await?;
        self.note_profile(id, node, seen.profile());
        self.member.peers.check_release(&node.key).is_ok().then_some(seen)
    }

    /// Announces this node at the addresses of silent members and at the seeds. This reaches members that have moved,
    /// and a member that has recovered the cluster under a new key.
    async fn search(&self, mut places: Vec<Node>) {
        places.extend(self.seeds());
        places.sort_by(|a, b| a.addresses.cmp(&b.addresses));
        places.dedup();
        let asking: Vec<_> = places.iter().map(|place| self.announce_to(place).boxed()).collect();
        let mut answers = join_all(asking).await.into_iter().flatten();
        if answers.any(|seen| seen.excludes_you == Some(Exclusion::Superseded)) {
            self.member.exclude(Exclusion::Superseded);
        }
    }

    /// Addresses at which the operator said that members listen.
    pub(crate) fn seeds(&self) -> Vec<Node> {
        let seeds = self.seeds.lock();
        seeds.iter().map(|address| Node::at(vec![address.clone()])).collect()
    }

    /// The status and announcement of another node; `None` if it does not answer.
    async fn announce_to(&self, node: &Node) -> Option<Seen> {
        let request = Request::Look { from: self.member.id, announcement: Some(self.member.announcement()) };
        match self.member.peers.ask(node, &request, &[], ANSWER_MAX).await {
            Ok(Answer::Seen(seen)) => Some(seen),
            _ => None,
        }
    }

    /// Answers the survey request ([`Request::Look`]) of another node. `key` is the key that the node proved in its
    /// handshake.
    pub(crate) async fn answer_look(
        &self,
        key: &str,
        from: u64,
        announced: Option<Box<Announcement>>,
    ) -> Seen {
        // A recovery supersedes the members that it leaves out. Do not exclude such a node if it is a member again: a
        // node that was still empty during the recovery joins afterwards under the same id.
        let was_left_behind = self.member.roster.get().superseded.contains(&from);
        let mut excludes_you =
            (was_left_behind && !self.member.has_member(from)).then_some(Exclusion::Superseded);
        if let Some(announced) = announced
            && let Some(known) = self.member.others().get(&from).filter(|known| known.key == key)
        {
            match self.note_addresses(known, &announced.node.addresses).await {
                Ok(()) => self.note_profile(from, known, Some(&announced.profile)),
                Err(exclusion) => excludes_you = Some(exclusion),
            }
        }
        let seen = self.member.own_status();
        // Claim to know the sender while this node accepts no changes, because its list of members may then be
        // outdated.
        let knows_you = !seen.writable || self.member.has_member(from);
        // A refused member must not take this node for its leader, or it would count itself as ready.
        let leads = seen.leads && self.member.peers.check_release(key).is_ok();
        Seen { leads, knows_you, excludes_you, ..seen }
    }

    /// Accepts the addresses that a member announces, unless another process with the same key still runs at the
    /// member's previous addresses.
    pub(crate) async fn note_addresses(&self, known: &Node, addresses: &[String]) -> Result<(), Exclusion> {
        let has_moved =
            self.member.peers.announced(known).as_deref().unwrap_or(&known.addresses) != addresses;
        if has_moved {
            let request = Request::Look { from: self.member.id, announcement: None };
            if let Ok(Answer::Seen(seen)) =
                self.member.peers.ask(known, &request, &[], PREVIOUS_ADDRESS_MAX).await
                && seen.announcement.is_some_and(|running| running.node.addresses != addresses)
            {
                return Err(Exclusion::Duplicate);
            }
        }
        self.member.peers.set_announced(known, addresses);
        Ok(())
    }

    /// Stores the profile that a member has just announced, and refuses or accepts the member by its release. The
    /// profile of a refused member stays in force, like that of one that is away.
    pub(crate) fn note_profile(&self, id: u64, node: &Node, profile: Option<&Profile>) {
        if let Some(profile) = profile {
            self.member.roster.update(|roster| drop(roster.profiles.insert(id, profile.clone())));
        }
        let mut refused = self.member.peers.refused.lock();
        match Profile::check(profile, &format!("{} ({id})", node.name)) {
            Ok(()) => refused.remove(&node.key),
            Err(why) => refused.insert(node.key.clone(), why),
        };
    }

    /// Why members are refused.
    pub(crate) fn refusals(&self) -> Vec<Incompatible> {
        self.member.peers.refused.lock().values().cloned().collect()
    }

    /// The refusals and the [`Survey::problems`], as sentences.
    pub(crate) fn all_problems(&self) -> Vec<String> {
        self.refusals().iter().map(ToString::to_string).chain(self.problems()).collect()
    }

    /// What the operator should correct, as sentences.
    pub(crate) fn problems(&self) -> Vec<String> {
        if let Some(exclusion) = self.member.exclusion() {
            return vec![exclusion.to_string()];
        }
        let mut problems = self.member.keyring.problems();
        if self.is_outdated.load(Ordering::Relaxed) {
            problems.push("the cluster uses records of a newer release: upgrade this node".to_owned());
        }
        for (id, node) in self.member.others() {
            let differences = self
                .member
                .roster
                .get()
                .profiles
                .get(&id)
                .map(|other| self.member.profile().policy.differences(&other.policy));
            match differences {
                None => problems.push(format!(
                    "the settings of {} are unknown until it answers: meanwhile, this node lets no image expire",
                    node.label(id)
                )),
                Some(keys) if keys.is_empty() => {}
                Some(keys) => problems.push(format!(
                    "{} differs from this node in {}: give all members the same settings; meanwhile, content is kept if the settings of any member keep it",
                    node.label(id),
                    keys.join(", ")
                )),
            }
        }
        problems
    }
}

impl RaftMember {
    pub(crate) fn announcement(&self) -> Box<Announcement> {
        let jobs = self.content.get().map(|content| (*content.registry.jobs().offers()).clone());
        Box::new(Announcement {
            node: self.node.clone(),
            profile: Profile { jobs, ..Profile::clone(&self.profile()) },
        })
    }

    /// The format versions that a member understands.
    pub(crate) fn versions_of(&self, id: u64) -> Versions {
        if id == self.id {
            return Versions::OWN;
        }
        self.roster.get().profiles.get(&id).map_or(Versions::PREVIOUS, |profile| profile.versions)
    }

    /// Refuses a record that some member could not apply, because the record would stop that member's raft.
    pub(crate) fn check_record(&self, record: &[u8]) -> Result<(), MemberError> {
        // The first byte of a record is its version.
        let version = record.first().copied().unwrap_or(u8::MAX);
        match self.members().nodes.iter().find(|(id, _)| self.versions_of(**id).records < version) {
            Some((id, node)) => Err(MemberError::Outdated(node.label(*id))),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_is_not_behind_proves_a_removal() {
        let leader = Seen { leads: true, writable: true, applied: 9, ..Seen::default() };
        assert!(proves_removal(&leader, 9));
        assert!(!proves_removal(&leader, 10));
        assert!(!proves_removal(&Seen { knows_you: true, ..leader }, 9));
    }
}
