//! Deployments across the line between two sites. No member is broken, so a pull gets the image that was just pushed,
//! or it fails.

use super::Run;
use crate::Checked;
use crate::change::Change;
use crate::observation::Seen;
use crate::plan::{Kind, Line};
use crate::reached::Rare;

impl Run {
    /// The members up to `at` are one site. A push at `at` is pulled at once at the other.
    pub(super) async fn deploy_across(&mut self, at: usize, line: Line, push: Change) -> Checked {
        let (near, far): (Vec<_>, Vec<_>) = self.group.numbers().partition(|number| *number <= at);
        let (Change::Push { repository, tag, image, .. }, Some(&reader)) = (push, far.last()) else {
            return Ok(());
        };
        if self.group.setup.kind != Kind::Swarm {
            return Ok(());
        }
        self.heal().await?;
        match line {
            Line::Queued => {
                Rare::QueuedLine.note();
                self.group.queue_line(&near);
                self.wait(30).await;
            }
            Line::JustBack => {
                Rare::LineJustBack.note();
                self.group.partition(&[&near, &far]);
                self.wait(50).await;
                self.group.wires.change(|ways| ways.cuts.clear());
            }
        }
        let response = self.users.change(self.group.host(at), push).await;
        // A line that is just back may not carry a connection yet.
        if matches!(line, Line::JustBack) {
            self.reconnecting.extend(&far);
        }
        self.check_acknowledgement(Some(at), push, &response)?;
        self.history.record(Some(at), push, &response);
        let seen = self.observer(self.group.host(reader)).pull(repository, tag).await?;
        if response.status == 201 && ![Seen::Image(image), Seen::Unavailable].contains(&seen) {
            return Err(format!(
                "a deployment gets an old image: {tag} is {seen:?} at member {reader}, {line:?}"
            ));
        }
        self.heal().await
    }
}
