//! Replaces names of repositories in the metrics for callers who may not pull them. The series stay, so that alerts work
//! without a login.

use dockless_registry::access::{Access, Action, Caller};

/// The label with the pattern of a quota.
const QUOTA_LABEL: &str = "repositories=";

/// The name of an upstream that tells nothing about the operator.
const DOCKER_HUB: &str = "docker.io";

/// `metrics` with pseudonyms for the quotas and mirrored registries that are private for `caller`.
pub fn hide(metrics: &str, access: &Access, caller: &Caller) -> String {
    let may_pull = |pattern: &str| caller.is_entitled_by_name(pattern, Action::Pull);
    let is_private = |before: &str, value: &str| {
        if before.ends_with(QUOTA_LABEL) {
            return !may_pull(value);
        }
        value != DOCKER_HUB && access.has_mirrored(value) && !may_pull(&format!("{value}/**"))
    };
    // Neither patterns nor the names of upstreams contain quotes.
    let (mut shown, mut before) = (String::with_capacity(metrics.len()), "");
    for part in metrics.split('"') {
        if is_private(before, part) {
            shown.push_str(&access.pseudonym(part));
        } else {
            shown.push_str(part);
        }
        shown.push('"');
        before = part;
    }
    shown.pop();
    shown
}
