//! A deletion by mistake is undone at another member, beside a fault. Then the repository is renamed and purged,
//! and its name is freed.
//!
//! It happens in repositories of its own, which are empty afterwards, so the models of the run need not know them.

use serde_json::{Value, json};

use super::Run;
use crate::Checked;
use crate::change::{Change, INDEX, REFERRER, Upload};
use crate::host::shown;
use crate::observation::Seen;
use crate::plan::{Fault, Slip};
use crate::reached::Rare;

const FIRST_NAME: &str = "team/slip";
const SECOND_NAME: &str = "team/renamed";

/// The tags in the order of their pushes.
const PUSHED: [(&str, usize); 3] = [("v1", 0), ("v2", REFERRER), ("latest", INDEX)];

/// Longer than a member reuses what it has learned of a tag.
const NOTICED_AFTER_SECONDS: u64 = 6;

impl Run {
    pub(super) async fn undo_slip(&mut self, at: usize, slip: Slip, fault: Option<Fault>) -> Checked {
        self.calm().await?;
        // A member learns at its next check that an outage of the bucket has ended.
        self.wait(NOTICED_AFTER_SECONDS).await;
        let members = Vec::from_iter(self.group.numbers());
        let [deleter, restorer, victim] = [1, 2, 5].map(|share| members[self.turn / share % members.len()]);
        for (tag, image) in PUSHED {
            self.must_change(at, Change::Push { repository: FIRST_NAME, tag, image, upload: Upload::Whole })
                .await?;
        }
        self.calm().await?;
        let repository = FIRST_NAME;
        let deletion = match slip {
            Slip::Tag => Change::DeleteTag { repository, tag: "latest", by_rest: false },
            Slip::Manifest => Change::DeleteManifest { repository, image: 0, by_rest: false },
            Slip::Repository => Change::RemoveRepository(repository),
        };
        self.must_change(deleter, deletion).await?;
        let (path, everything) =
            (format!("bin/restore?repository={repository}"), json!({ "within_ms": 3_600_000 }));
        if let Some(fault) = fault.filter(|_| victim != restorer) {
            self.inflict(victim, fault);
            let response = self.group.host(restorer).admin("POST", &path, json!({})).await;
            if response.status == 200 && response.json()["lost"] != json!([]) {
                return Err(format!("a restore gives up on what a broken member has: {}", shown(&response)));
            }
            self.calm().await?;
            self.wait(NOTICED_AFTER_SECONDS).await;
            // It finds nothing if the first attempt has done it all.
            self.group.host(restorer).admin("POST", &path, everything).await;
        } else {
            self.group.host(restorer).must("POST", &path, json!({})).await?;
        }
        Rare::UndoneDeletion.note();
        self.expect_everywhere(FIRST_NAME, true).await?;

        let rename = format!("rename?repository={FIRST_NAME}");
        self.group.host(deleter).must("POST", &rename, json!({ "to": SECOND_NAME })).await?;
        // A cancellation that comes too late changes nothing.
        let cancel = format!("rename/cancel?repository={FIRST_NAME}");
        self.group.host(deleter).must("POST", &cancel, json!({ "to": SECOND_NAME })).await?;
        self.expect_everywhere(SECOND_NAME, true).await?;
        self.expect_everywhere(FIRST_NAME, false).await?;

        self.must_change(restorer, Change::RemoveRepository(SECOND_NAME)).await?;
        self.group.host(at).must("POST", &format!("bin/purge?repository={SECOND_NAME}"), json!({})).await?;
        for repository in [FIRST_NAME, SECOND_NAME] {
            for host in self.group.members() {
                let listed = host.must("GET", &format!("bin?repository={repository}"), Value::Null).await?;
                if listed["images"] != json!([]) {
                    return Err(format!("a purged image is in the bin of {}: {listed}", host.name()));
                }
            }
        }
        self.group
            .host(restorer)
            .must("POST", &format!("unreserve?repository={SECOND_NAME}"), json!({}))
            .await?;
        self.group.host(at).must("POST", "backup/end", json!({})).await?;
        self.heal_faults().await
    }

    async fn must_change(&self, at: usize, change: Change) -> Checked {
        let response = self.users.change(self.group.host(at), change).await;
        if response.status >= 300 {
            return Err(format!("{change:?} fails without a fault: {}", shown(&response)));
        }
        Ok(())
    }

    async fn expect_everywhere(&self, repository: &str, exists: bool) -> Checked {
        self.calm().await?;
        self.wait(NOTICED_AFTER_SECONDS).await;
        for host in self.group.members() {
            for (tag, image) in PUSHED {
                let seen = self.observer(host).pull(repository, tag).await?;
                if seen != if exists { Seen::Image(image) } else { Seen::Absent } {
                    return Err(format!(
                        "an undo is wrong: {repository}:{tag} is {seen:?} at {}",
                        host.name()
                    ));
                }
            }
        }
        Ok(())
    }
}
