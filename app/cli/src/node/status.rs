//! `dockless status`: the state of the node.

use clap::Args;
use dockless_config::failure::Failure;
use dockless_rest::caches::{Cache, Caches};
use dockless_rest::guests::{GuestStatus, MemberOfGuest};
use dockless_rest::{node, operations as op};
use dockless_runtime::Clock as _;
use dockless_runtime::clock::real::RealClock;
use dockless_tls::Trust;
use serde::Serialize;

use crate::NodeArgs;
use crate::admin_client::Received;
use crate::terminal::output;

/// The number of agents and guests that the text names, unless more have a subscription.
const CACHES_NAMED_MAX: usize = 20;

/// `dockless status`.
#[derive(Args)]
pub(crate) struct Status {
    #[command(flatten)]
    node: NodeArgs,
}

/// The output with `--json`.
#[derive(Serialize)]
struct Output {
    #[serde(flatten)]
    status: Received<node::Status>,
    #[serde(skip_serializing_if = "Option::is_none")]
    trust: Option<Trust>,
    /// The agents and guests of the registry, or this one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    caches: Vec<Cache>,
}

impl Status {
    /// Prints the version, addresses, readiness, and the fingerprint that `dockless trust` shows on other machines.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let mut client = self.node.connect().await?;
        let mut status: Received<node::Status> = client.ask(op::ShowStatus::at()).await?;
        if status.guest.is_some() {
            // The last greeting may be a minute old.
            client.ask::<_, GuestStatus>(op::RefreshGuest::at()).await?;
            status = client.ask(op::ShowStatus::at()).await?;
        }
        // A node without TLS has no certificate authority.
        let trust = client.ask_optional(op::ShowTrust::at()).await?;
        let caches = client.ask_optional(op::ListCaches::at()).await?.unwrap_or_default();
        if self.node.json {
            return output::json(&Output { status, trust, caches: caches.caches });
        }
        output::text(&shown(&status, trust.as_ref(), &caches))
    }
}

/// The text output.
fn shown(status: &node::Status, trust: Option<&Trust>, caches: &Caches) -> String {
    let mut lines = vec![
        ("version", super::version::with_commit(&status.version, status.commit.as_deref())),
        ("data", status.data.display().to_string()),
        ("listens on", status.listeners.join(" ")),
        ("since", output::elapsed(status.uptime_ms / 1000)),
        ("ready", if status.ready { "yes" } else { "no" }.to_owned()),
    ];
    let now_ms = RealClock::new().unix_ms();
    let reasons = status.reasons.iter().map(|reason| ("", reason));
    for (label, message) in reasons.chain(status.warnings.iter().map(|warning| ("warning", warning))) {
        lines.push((label, message.clone()));
        if let Some(problem) = status.problems.iter().find(|problem| problem.message == *message) {
            lines.push(("  since", output::elapsed(now_ms.saturating_sub(problem.since_ms) / 1000)));
            lines.extend([("  effect", problem.effect.clone()), ("  remedy", problem.remedy.clone())]);
        }
    }
    lines.push(("login", if status.login { "needed" } else { "not needed" }.to_owned()));
    if status.read_only {
        lines.push(("read only", "yes".to_owned()));
    }
    lines.push(("connections", status.connections.to_string()));
    lines.extend(status.guest.iter().flat_map(guest_lines));
    let is_members = |name: &str| status.guest.is_some() && name == dockless_upstream::CLUSTER;
    for upstream in status.upstreams.iter().filter(|upstream| !is_members(&upstream.name)) {
        let state = upstream.problem.as_deref().or(upstream.note.as_deref()).unwrap_or("answers");
        lines.push(("mirrors", format!("{}: {state}", upstream.name)));
    }
    if let Some(node::ReceivedBytes { from_peers, from_upstream }) = status.received {
        let (peers, upstream) = (output::size(from_peers), output::size(from_upstream));
        lines.push(("received", format!("{peers} from peers, {upstream} from upstream")));
    }
    if status.received.is_some() {
        lines.extend(caches.caches.iter().flat_map(|own| subscription_lines(own, ["keeps", "  lacks"])));
    } else {
        lines.extend(cache_lines(caches, now_ms));
    }
    for rule in &status.replication {
        lines.push(("replication", crate::transfer::replicate::summary(rule, now_ms)));
    }
    if let Some(node::DiskStatus { free, reserve }) = status.disk {
        lines.push(("disk", format!("{} free, {} kept free", output::size(free), output::size(reserve))));
    }
    for quota in &status.quotas {
        let (used, limit) = (output::size(quota.used), output::size(quota.bytes));
        let each = if quota.each { " by the fullest" } else { "" };
        let place = if quota.only_this_node { ", on this member of the swarm" } else { "" };
        lines.push(("quota", format!("{used} of {limit} used{each} of {}{place}", quota.repositories)));
    }
    if let Some(at_ms) = status.last_backup_ms {
        lines.push(("last backup", format!("{} ago", output::elapsed(now_ms.saturating_sub(at_ms) / 1000))));
    }
    lines.extend(status.jobs.iter().map(|job| ("job", job.to_string())));
    lines.extend(status.scrub.damaged.iter().map(|digest| ("damaged", format!("{digest}: push it again"))));
    for domain in trust.iter().flat_map(|trust| &trust.domains) {
        let end =
            domain.expires_ms.and_then(|ms| jiff::Timestamp::from_millisecond(ms.try_into().ok()?).ok());
        let until = end.map(|end| format!("valid until {end}"));
        lines.push(("certificate", format!("{}: {}", domain.name, until.as_deref().unwrap_or("none yet"))));
    }
    lines.extend(trust.map(|trust| ("fingerprint", trust.fingerprint.clone())));
    lines.iter().map(|(name, value)| format!("{name:<13}{}\n", output::visible(value))).collect()
}

/// The agents and guests of a registry. All sites are named, but only a few other caches.
fn cache_lines(caches: &Caches, now_ms: u64) -> Vec<(&'static str, String)> {
    let sites = caches.caches.iter().filter(|cache| cache.subscription.is_some()).count();
    let named = sites.max(CACHES_NAMED_MAX);
    let mut lines = Vec::new();
    for cache in caches.caches.iter().take(named) {
        let ago = output::elapsed(now_ms.saturating_sub(cache.contact_ms.unwrap_or(0)) / 1000);
        let role = if cache.is_guest { "guest" } else { "agent" };
        lines.push((role, format!("{} {:.8}: last contact {ago} ago", cache.name, cache.id)));
        lines.extend(subscription_lines(cache, ["  keeps", "  lacks"]));
    }
    if caches.caches.len() > named {
        lines.push(("", format!("and {} more, which --json lists", caches.caches.len() - named)));
    }
    if !lines.is_empty() && !caches.unanswered.is_empty() {
        lines.push(("", format!("without those that report to {}", caches.unanswered.join(", "))));
    }
    lines
}

fn subscription_lines(cache: &Cache, [keeps, lacks]: [&'static str; 2]) -> Vec<(&'static str, String)> {
    let Some(subscription) = &cache.subscription else { return Vec::new() };
    let lacking = subscription.lacking_tags.iter().map(|lacking| (lacks, lacking.to_string()));
    [(keeps, subscription.summary())].into_iter().chain(lacking).collect()
}

/// The role of a guest, and its members.
fn guest_lines(guest: &GuestStatus) -> Vec<(&'static str, String)> {
    let reached = guest.members.iter().filter(|member| member.reached).count();
    let role = format!(
        "guest; reaches {reached} of {} members and {} other guests",
        guest.members.len(),
        guest.guests
    );
    let member = |MemberOfGuest { member, reached }: &MemberOfGuest| {
        let address = member.addresses.first().map_or("-", String::as_str);
        let state = if *reached { "answers" } else { "does not answer" };
        ("member", format!("{} {:.8} at {address}: {state}", member.name, member.id))
    };
    [("role", role)].into_iter().chain(guest.members.iter().map(member)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_and_warnings_are_in_the_text_output() {
        let answer = serde_json::json!({
            "version": "1", "data": "/d", "listeners": ["http://a", "unix:/b"], "uptime_ms": 61_000, "ready": false,
            "reasons": ["the disk is full"], "warnings": ["no users"], "login": true, "read_only": true,
            "connections": 2, "upstreams": [{ "name": "docker.io", "description": "", "note": "allows 76 more pulls" }],
            "disk": { "free": 2048, "reserve": 1024 },
            "quotas": [{ "repositories": "a/**", "each": true, "bytes": 4096, "used": 1024 }],
            "scrub": { "began_ms": 0, "blobs": 0, "bytes": 0, "damaged": [] },
            "names": [], "problems": [], "replication": [], "jobs": [],
        });
        let trust =
            Trust { pem: String::new(), fingerprint: "AA:BB".to_owned(), own: true, domains: Vec::new() };
        let expected = "version      1\ndata         /d\nlistens on   http://a unix:/b\nsince        1 m 1 s\n\
                        ready        no\n             the disk is full\nwarning      no users\nlogin        needed\n\
                        read only    yes\nconnections  2\nmirrors      docker.io: allows 76 more pulls\n\
                        disk         2.00 KiB free, 1.00 KiB kept free\n\
                        quota        1.00 KiB of 4.00 KiB used by the fullest of a/**\nfingerprint  AA:BB\n";
        assert_eq!(
            shown(&serde_json::from_value(answer).unwrap(), Some(&trust), &Caches::default()),
            expected
        );
    }
}
