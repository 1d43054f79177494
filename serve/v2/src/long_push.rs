//! Keeps containerd from timing out while the push of a manifest waits for its copies.
//!
//! Since release 2.3, containerd waits 30 seconds for a response, and so does docker with its image store. Each
//! redirect gets 30 seconds anew, so the node redirects the request to itself. The copy goes on meanwhile. Before the
//! client's limit of ten redirects, the status 408 makes it begin again, which it does four times.

use std::time::Duration;

use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_oci::ErrorCode;
use dockless_runtime::timeout;
use http::{StatusCode, header};

use super::Answer;

/// Leaves five seconds for the login and the way back.
const ANSWERED_WITHIN: Duration = Duration::from_secs(25);

/// The client fails at the tenth redirect in a row.
const REDIRECTS_MAX: u32 = 9;

/// The query parameter that counts the redirects.
const PARAMETER: &str = "waited";

/// The first release with the time limit. Earlier ones wait without one, but repeat a request less often.
const FIRST_WITH_LIMIT: (u32, u32) = (2, 3);

/// The result of `push`; `None` if the client is about to give up.
pub(super) async fn in_time<T>(call: &Call<'_>, push: impl Future<Output = T>) -> Option<T> {
    if !call.header(header::USER_AGENT).is_some_and(has_time_limit) {
        return Some(push.await);
    }
    timeout(&*call.runtime.clock, ANSWERED_WITHIN, push).await.ok()
}

/// The response that makes the client send its request again.
pub(super) fn ask_to_repeat(call: &Call<'_>) -> Answer {
    let redirects: u32 = call.query.get(PARAMETER).and_then(|count| count.parse().ok()).unwrap_or(0);
    if redirects >= REDIRECTS_MAX {
        let message = "the layers of this image are still being copied to another machine: push it again";
        return Err(ApiError::new(StatusCode::REQUEST_TIMEOUT, ErrorCode::Unavailable, message));
    }
    let mut response = reply::empty(StatusCode::TEMPORARY_REDIRECT);
    // A bare query keeps the host and the path that the client has used, also behind a proxy, an agent or a guest.
    let query = call.query.with(&[(PARAMETER, &(redirects + 1).to_string())]);
    reply::set(response.headers_mut(), header::LOCATION, &format!("?{query}"));
    Ok(response)
}

fn has_time_limit(agent: &str) -> bool {
    let release = |product: &str| {
        let (name, version) = product.split_once('/')?;
        if !["containerd", "containerd-client"].contains(&name) {
            return None;
        }
        let mut numbers = version.trim_start_matches('v').split('.');
        Some((numbers.next()?.parse::<u32>().ok()?, numbers.next()?.parse::<u32>().ok()?))
    };
    agent.split(' ').filter_map(release).any(|release| release >= FIRST_WITH_LIMIT)
}
