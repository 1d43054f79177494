//! Joins, removals, rotations and releases, at the points that a test of whole processes cannot reach.

use std::net::TcpListener;

use bytes::Bytes;
use dockless_transport::Secret;
use openraft::EntryPayload;

use super::*;
use crate::entry::{self, Position, Proposal, RaftEntry, Vote, encode_entry};
use crate::member::Member;
use crate::message::{self, Answer, Phase, Proposed, Request};
use crate::profile::{Profile, Versions};
use crate::roster::Exclusion;

fn member(node: &Node) -> Arc<Member> {
    node.cluster.member().unwrap()
}

async fn leader_first() -> [Node; 3] {
    let mut nodes = three().await;
    until("there is no leader", || nodes.iter().any(leads)).await;
    nodes.sort_by_cached_key(|node| !leads(node));
    nodes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_gives_no_vote_to_a_node_that_it_cannot_reach() {
    let first = Node::start().await;
    first.cluster.create().await.unwrap();
    let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let node = entry::Node {
        key: "ab".to_owned(),
        ..entry::Node::at(vec![silent.local_addr().unwrap().to_string()])
    };
    assert!(
        member(&first).changes.admit(7, node, false).await.unwrap_err().to_string().contains("cannot reach")
    );
    assert_eq!(member(&first).members().nodes.len(), 1);
    first.set("after", "one").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_stays_when_one_that_is_behind_does_not_know_it() {
    let [first, second, behind] = leader_first().await;
    behind.cluster.ledger().stop().await.unwrap();
    let new = Node::start().await;
    new.cluster.join(first.cluster.token().unwrap()).await.unwrap();
    for node in [&new, &first, &second] {
        node.cluster.ledger().stop().await.unwrap();
    }
    let (new, behind) = tokio::join!(new.restart(), behind.restart());
    assert!(!member(&behind).has_member(member(&new).id));
    // As if it had just lost its leader, so that it answers with confidence.
    member(&behind).note_agreement();
    member(&new).survey.survey().await.unwrap();
    assert_eq!(member(&new).exclusion(), None);
    assert!(new.submit(sample::put("r", "alone", &["v"])).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_that_would_leave_no_quorum_is_refused_even_with_force() {
    let [first, second, third] = leader_first().await;
    third.cluster.ledger().stop().await.unwrap();
    let refused = first.cluster.remove(&member(&second).id.to_string(), true).await;
    assert!(refused.unwrap_err().to_string().contains("would have no quorum"));
    first.set("after", "two").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_is_used_only_when_all_members_understand_it() {
    let [first, second, third] = leader_first().await;
    let leader = member(&first);
    let follower = member(&second);
    let older = member(&third);
    let record = Bytes::from(vec![Versions::OWN.records + 1, 0]);
    let term = leader.leader().unwrap();
    let proposal = Proposal { ticket: 1, record };
    assert_eq!(leader.propose(term, proposal.clone()).await, Proposed::Refused);

    // A follower keeps it out of its log, and its raft goes on.
    let previous = Position::from(follower.log.last().unwrap());
    let next = Position { index: previous.index + 1, ..previous };
    let entry = encode_entry(&RaftEntry { log_id: next.into(), payload: EntryPayload::Normal(proposal) });
    let vote = Vote { leader_id: term, committed: true }.into();
    let append = Request::Append { vote, previous: Some(previous), committed: Some(next) };
    leader.peers.ask(&follower.node, &append, &[entry.into()], LIMIT).await.unwrap();
    assert!(follower.survey.problems().iter().any(|problem| problem.contains("upgrade this node")));
    second.set("after", "two").await;

    // What a member announced stays in force while it is away.
    third.cluster.ledger().stop().await.unwrap();
    leader.survey.survey().await.unwrap();
    let mut profile = Profile::clone(&older.profile());
    profile.versions.records = 3;
    assert!(leader.changes.check_joiner(&older.node, profile.versions).is_err());
    leader.survey.note_profile(older.id, &older.node, Some(&profile));
    leader.survey.survey().await.unwrap();
    let of_version_4 = || Command::ChangeAccounts { changes: Vec::new() };
    assert!(first.submit(of_version_4()).await.unwrap_err().to_string().contains("upgrade all members"));
    first.set("meanwhile", "three").await;
    drop(older);
    let _upgraded = third.restart().await;
    leader.survey.survey().await.unwrap();
    first.submit(of_version_4()).await.unwrap();
}

/// Makes a node announce what 0.3.0 does, until it restarts.
fn announce_0_3_0(node: &Node) {
    let member = member(node);
    let mut profile =
        Profile { release: "0.3.0".to_owned(), protocol: None, ..Profile::clone(&member.profile()) };
    profile.versions.records = 7;
    *member.profile.lock() = Arc::new(profile);
}

fn refusal(node: &Node) -> Option<String> {
    let mut problems = node.cluster.problems().into_iter();
    problems.find(|problem| problem.kind.code == "release").map(|problem| problem.message)
}

const TOO_OLD: &str = "runs a release before 0.4.0";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_too_old_is_refused_until_it_is_upgraded() {
    let [first, second, old] = leader_first().await;
    announce_0_3_0(&old);
    until("the member still follows", || old.cluster.ledger().check().is_err()).await;
    until("the member is not refused", || refusal(&first).is_some() && refusal(&second).is_some()).await;
    let named = format!("{} ({}) {TOO_OLD}", old.address.port(), member(&old).id);
    assert!(refusal(&first).unwrap().contains(&named));

    let request = Request::Follow { applied: 0 };
    for (from, to) in [(&first, &old), (&old, &first)] {
        let refused = member(from).peers.execute_on(&member(to).node, &request, LIMIT).await;
        assert!(refused.unwrap_err().to_string().contains(&named));
    }
    let index = first.set("meanwhile", "two").await;
    assert!(member(&old).applied() < index);
    let status = first.cluster.status().await;
    assert_eq!(status.members.iter().filter(|member| member.connected).count(), 2);
    assert!(status.problems[0].contains(&named));

    let upgraded = old.restart().await;
    upgraded.has("meanwhile", "two").await;
    until("the member stays refused", || refusal(&first).is_none() && refusal(&second).is_none()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_members_that_run_prevent_a_recovery() {
    let [first, second, third] = leader_first().await;
    announce_0_3_0(&first);
    announce_0_3_0(&second);
    until("the members are not refused", || member(&third).survey.refusals().len() == 2).await;
    assert!(third.cluster.recover().await.unwrap_err().to_string().contains("still has a quorum"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_too_old_neither_joins_nor_is_joined() {
    let (new, old) = (Node::start().await, Node::start().await);
    let token = new.cluster.create().await.unwrap();
    let old_token = old.cluster.begin(token.secret).await.unwrap();
    announce_0_3_0(&old);
    let (leader, joiner) = (member(&new), member(&old));
    let probe = Request::Probe { node: joiner.node.clone(), versions: joiner.profile().versions };
    for request in [probe, Request::Join { id: joiner.id, node: joiner.node.clone(), returns: false }] {
        let refused = joiner.peers.execute_on(&leader.node, &request, LIMIT).await;
        assert!(refused.unwrap_err().to_string().contains(TOO_OLD));
    }
    assert!(leader.others().is_empty());
    let refused = Node::start().await.cluster.join(old_token).await;
    assert!(refused.unwrap_err().to_string().contains(TOO_OLD));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unknown_request_is_answered_as_unsupported() {
    let [first, second, _third] = three().await;
    let mut stream = member(&first).peers.connect(&member(&second).node).await.unwrap();
    message::send(&mut stream, &"of_a_later_release", &[]).await.unwrap();
    assert_eq!(message::receive::<Answer>(&mut stream).await.unwrap().0, Answer::Unsupported);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_rotation_keeps_the_members_connected_and_is_reported() {
    let [first, second, third] = leader_first().await;
    for node in [&first, &second, &third] {
        member(node).changes.rotate(Phase::Stage, Secret([9; 32])).await.unwrap();
    }
    member(&first).changes.rotate(Phase::Commit, Secret([9; 32])).await.unwrap();
    let third = third.restart().await;
    third.set("meanwhile", "two").await;
    first.has("meanwhile", "two").await;
    assert!(third.cluster.status().await.problems[0].contains("rotation has not finished"));
    let token = third.cluster.rotate().await.unwrap();
    for node in [&first, &second, &third] {
        assert!(member(node).keyring.identity().secrets().eq([&token.secret]));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_supports_no_log_that_lacks_applied_entries() {
    let [first, second, _third] = leader_first().await;
    first.set("acknowledged", "two").await;
    second.has("acknowledged", "two").await;
    let follower = member(&second);
    follower.survey.survey().await.unwrap();
    let last = Position::from(follower.log.last().unwrap());
    let earlier = Position { index: last.index - 1, ..last };
    assert!(follower.election_floor.check(Some(last.into())).is_ok());
    assert!(follower.election_floor.check(Some(earlier.into())).is_err());
    // A later leader has written another entry in the place of an applied one.
    assert!(
        follower
            .responder
            .check_entries(Some(Position { term: last.term + 1, ..earlier }.into()), &[])
            .is_err()
    );
    assert_eq!(follower.exclusion(), Some(Exclusion::Diverged));
    assert!(second.cluster.ledger().check().is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_reaches_the_leader_but_applies_nothing_is_not_ready() {
    let [first, _second, third] = leader_first().await;
    let leader = member(&first);
    let follower = member(&third);
    // Blocks the state machine, as a disk that hangs does.
    let (release, held) = tokio::sync::oneshot::channel::<()>();
    let block = follower.raft.with_state_machine(|_| Box::pin(async move { drop(held.await) }));
    let observe = async {
        for round in 0..3 {
            first.set("moving", &round.to_string()).await;
        }
        until("the follower is still ready", || follower.is_left_behind()).await;
        assert!(leader.check().is_ok() && third.cluster.ledger().check().is_err());
        drop(release);
    };
    let _ = tokio::join!(block, observe);
    until("the follower does not recover", || follower.check().is_ok()).await;
}
