//! What default settings owe every image, tried at the end of each run: it stays until it is deleted, and its tag names
//! all of it.

use dockless_testkit::{ImageBuilder, Response};

use super::Run;
use crate::Checked;
use crate::change::{Change, INDEX, PLATFORM, Upload};
use crate::host::{Host, shown};
use crate::observation::Seen;

/// No plan changes this repository, and no rule applies to it.
const PINNED: &str = "team/pinned";

/// The image that loses its tag to the index.
const EARLIER: usize = 0;

/// Longer than any cache keeps an image without a tag.
const WEEKS_MS: i64 = 35 * 24 * 3_600_000;

impl Run {
    /// The group must have no faults.
    pub(super) async fn check_pinned_images(&mut self) -> Checked {
        self.scope.images.insert(PINNED, [EARLIER, PLATFORM, INDEX].into());
        let members = Vec::from_iter(self.group.members());
        let [one, other] = [0, 1].map(|step| members[(self.turn + step) % members.len()]);
        for image in [EARLIER, INDEX] {
            let push = Change::Push { repository: PINNED, tag: "latest", image, upload: Upload::Whole };
            self.demand_status("a push", 201, async || self.users.change(one, push).await).await?;
        }

        let without_layers = ImageBuilder::new(77).build().manifest;
        let target = format!("/v2/{PINNED}/manifests/latest");
        let push = async || self.users.send(other, "PUT", &target, Some(&without_layers)).await;
        self.demand_status("a manifest without its layers", 400, push).await?;
        let deletion = Change::DeleteManifest { repository: PINNED, image: PLATFORM, by_rest: false };
        let delete = async || self.users.change(other, deletion).await;
        self.demand_status("the deletion of a tagged image's platform", 405, delete).await?;

        self.group.settle().await?;
        self.group.calendar.jump_wall(WEEKS_MS);
        self.group.eventually(async || self.collect().await).await?;
        self.demand_image(other, "latest", INDEX).await?;
        self.demand_image(other, self.users.images[EARLIER].manifest.digest.as_str(), EARLIER).await
    }

    /// Repeats a request while it gets 503.
    async fn demand_status(&self, what: &str, status: u16, request: impl AsyncFn() -> Response) -> Checked {
        let answered = async || match request().await {
            response if response.status == 503 => {
                Err(format!("{what} is not answered: {}", shown(&response)))
            }
            response => Ok(response),
        };
        let response = self.group.eventually(answered).await?;
        if response.status != status {
            return Err(format!("{what} does not get {status}: {}", shown(&response)));
        }
        Ok(())
    }

    async fn demand_image(&self, host: &Host, reference: &str, image: usize) -> Checked {
        let pulled = async || match self.observer(host).pull(PINNED, reference).await? {
            seen if seen == Seen::Image(image) => Ok(()),
            seen => Err(format!(
                "an image is lost that nobody deleted: {reference} is {seen:?} at {}",
                host.name()
            )),
        };
        self.group.eventually(pulled).await
    }
}
