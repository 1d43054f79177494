//! The model for runs without faults: a single node, which gets the same requests as the group.

use std::collections::BTreeSet;

use dockless_oci::RepositoryName;
use dockless_runtime::Runtime;
use dockless_testkit::Response;

use crate::Checked;
use crate::change::{Change, Users};
use crate::host::{Host, shown};
use crate::network::Wires;
use crate::observation::Observer;
use crate::plan::{Kind, Setup};

pub(crate) struct SingleNode {
    pub(crate) host: Host,
    pub(crate) users: Users,
}

impl SingleNode {
    pub(crate) async fn start(world: &Runtime, setup: &Setup, seed: u64) -> Checked<Self> {
        let (host, users) =
            (Host::new(world, &Wires::new(world.clock.clone(), seed, 1), 100, seed), Users::new(setup));
        host.start().await?;
        host.must("POST", "settings", users.settings(false, &BTreeSet::new())).await?;
        Ok(Self { host, users })
    }

    pub(crate) fn observer(&self) -> Observer<'_> {
        Observer { users: &self.users, host: &self.host }
    }

    /// Each member of a swarm counts its own bytes. An image that this node has from before a quota may be new there.
    fn is_over_quota_of_member(&self, change: Change, of_group: &Response) -> bool {
        let (Change::Push { repository, image, .. } | Change::SetTag { repository, image, .. }) = change
        else {
            return false;
        };
        let (name, digest) =
            (RepositoryName::parse(repository).unwrap(), &self.users.images[image].manifest.digest);
        self.users.setup.kind == Kind::Swarm
            && of_group.status == 403
            && shown(of_group).contains("the quota of")
            && self.host.view().unwrap().manifest_head(&name, digest).unwrap().is_some()
    }

    /// Makes the change too, and compares the responses. With `may_keep_garbage`, the group may have kept a blob that
    /// this node has collected, because a member had just asked for it.
    pub(crate) async fn follow(
        &self,
        change: Change,
        of_group: &Response,
        may_keep_garbage: bool,
    ) -> Checked {
        if self.is_over_quota_of_member(change, of_group) {
            return Ok(());
        }
        let own = self.users.change(&self.host, change).await;
        if may_keep_garbage
            && matches!((change, of_group.status, own.status), (Change::DeleteBlob { .. }, 200..300, 404))
        {
            return Ok(());
        }
        // A member of a swarm that has nothing of a repository over its quota lets an upload begin.
        if self.users.setup.kind == Kind::Swarm
            && matches!((change, of_group.status, own.status), (Change::CancelUpload(_), 204, 403))
            && shown(&own).contains("the quota of")
        {
            return Ok(());
        }
        let meaning = |response: &Response| match (change, response.status) {
            (Change::Prune(_), 200) => (200, response.json()["removed"].take()),
            // A blob without a manifest is on one member only, and may keep its repository there.
            (Change::Prune(_), 404) => (200, serde_json::json!([])),
            (Change::RemoveRepository(_), 404) => (200, serde_json::Value::Null),
            (_, status) => (status, serde_json::Value::Null),
        };
        if meaning(&own) == meaning(of_group) {
            return Ok(());
        }
        Err(format!(
            "a response differs from that of a single node: {change:?} gets {}, not {}",
            shown(of_group),
            shown(&own)
        ))
    }
}
