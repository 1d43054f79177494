//! The cases in a swarm and in a cluster, with each request sent to another member than the one before.

use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use dockless_testkit::machine::swarm::swarm_of;
use dockless_testkit::tier::count;
use dockless_testkit::wait::let_pass;
use dockless_testkit::{Balancer, Client, ImageBuilder};
use futures_util::{FutureExt as _, StreamExt as _, stream};

use super::{Case, blobs, errors, steps, workflow};
use crate::cluster;

/// Cases that run at the same time, each in its own repositories.
const AT_ONCE: usize = 3;

/// On an overloaded machine, members miss their time limits and respond with 503. Only then is a case repeated.
const ATTEMPTS: usize = 3;
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// The quick tier runs the cases with these words in their names.
const QUICK: [&str; 7] = [
    "cancel::sha256",
    "chunked::sha256",
    "mount::sha256",
    "management",
    "discovery",
    "steps::index_of_images",
    "steps::artifacts_with_subject",
];

async fn run_cases(members: [SocketAddr; 3]) {
    let mut cases: Vec<Case> =
        [errors::CASES, steps::CASES, steps::SETS, &blobs::all_cases(), &workflow::all_cases()].concat();
    assert!(QUICK.iter().all(|word| cases.iter().any(|(name, _)| name.contains(word))));
    cases.retain(|(name, _)| count(QUICK.iter().any(|word| name.contains(word)), true));
    let run = async |(number, (name, case)): (usize, Case)| {
        let mut addresses = members.to_vec();
        addresses.rotate_left(number % members.len());
        for attempt in 0..ATTEMPTS {
            let namespace = format!("case{number}-{attempt}");
            let client =
                Client::balanced(Balancer::new(addresses.clone()).with_alias("conformance", &namespace));
            if AssertUnwindSafe(case(&client)).catch_unwind().await.is_ok() {
                return None;
            }
            if !client.was_refused() {
                break;
            }
            let_pass(RETRY_AFTER).await;
        }
        Some(name)
    };
    let results: Vec<_> = stream::iter(cases).enumerate().map(run).buffer_unordered(AT_ONCE).collect().await;
    let failed: Vec<_> = results.into_iter().flatten().collect();
    assert!(failed.is_empty(), "{failed:#?}");
}

#[tokio::test]
async fn the_cases_pass_across_the_members_of_a_swarm() {
    let members: [_; 3] = swarm_of(140, &[]).await;
    // In its first seconds a member asks all others, instead of those that the directories name.
    for member in &members {
        member.wait_for("it is established", |status| status.established).await;
    }
    run_cases(members.each_ref().map(|member| member.process().address())).await;
}

#[tokio::test]
async fn the_cases_pass_across_the_members_of_a_cluster() {
    let nodes = cluster::three(&ImageBuilder::new(9_999).build()).await;
    cluster::is_complete(&nodes[0]).await;
    run_cases(nodes.each_ref().map(|node| node.process().address())).await;
}
