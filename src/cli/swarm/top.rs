//! `dockless swarm top`: the layers that this node exchanges with other members.

use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::time::Duration;

use clap::Args;
use dockless_runtime::Runtime;
use serde_json::{Value, json};

use super::super::output::{self, Table};
use super::super::{Failure, NodeArgs};

/// The time between two looks.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Clears a terminal.
const CLEAR: &str = "\x1b[H\x1b[2J";

/// The number of hexadecimal digits of a digest in the list, as in docker.
const DIGITS_SHOWN: usize = 12;

#[derive(Args)]
pub(super) struct Top {
    /// Print the transfers of one second, and exit
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    pub(super) node: NodeArgs,
}

impl Top {
    pub(super) async fn run(&self) -> Result<(), Failure> {
        let mut client = self.node.connect().await?;
        let clock = Runtime::real().clock;
        let goes_on = !self.once && !self.node.json && std::io::stdout().is_terminal();
        let mut before: Value = client.get("swarm/transfers").await?;
        loop {
            let since = clock.monotonic();
            clock.sleep(LOOK_EVERY).await;
            let now: Value = client.get("swarm/transfers").await?;
            let seconds = clock.monotonic().saturating_sub(since).as_secs_f64();
            let transfers = with_speed(&before, &now, seconds);
            if self.node.json {
                return output::json(&json!({ "transfers": transfers }));
            }
            let text = shown(&transfers);
            output::text(&if goes_on { format!("{CLEAR}{text}") } else { text })?;
            if !goes_on {
                return Ok(());
            }
            before = now;
        }
    }
}

/// Bytes by member.
fn by_member(transfer: &Value, direction: &str) -> BTreeMap<String, u64> {
    let members = transfer[direction].as_object().into_iter().flatten();
    members.filter_map(|(name, bytes)| Some((name.clone(), bytes.as_u64()?))).collect()
}

/// The transfers with what arrived and left per second.
fn with_speed(before: &Value, now: &Value, seconds: f64) -> Vec<Value> {
    let transfers = now["transfers"].as_array().into_iter().flatten();
    let add = |transfer: &Value| {
        let mut transfer = transfer.clone();
        let before = before["transfers"].as_array().into_iter().flatten();
        let before = before.clone().find(|other| other["digest"] == transfer["digest"]);
        for (direction, name) in [("received", "received_per_second"), ("sent", "sent_per_second")] {
            let sum = |transfer: &Value| by_member(transfer, direction).values().sum::<u64>();
            let bytes = sum(&transfer).saturating_sub(before.map_or(0, &sum));
            #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a speed for people")]
            let speed = (bytes as f64 / seconds.max(0.001)) as u64;
            transfer[name] = speed.into();
        }
        transfer
    };
    transfers.map(add).collect()
}

fn shown(transfers: &[Value]) -> String {
    if transfers.is_empty() {
        return "no large layer is exchanged with other members now\n".to_owned();
    }
    let mut table = Table::new(&["LAYER", ">SIZE", ">HERE", ">IN/S", ">OUT/S", "FROM", "TO"]);
    for transfer in transfers {
        let number = |name: &str| transfer[name].as_u64().unwrap_or_default();
        let digest = transfer["digest"].as_str().unwrap_or_default();
        let digits = digest.split_once(':').map_or(digest, |(_, digits)| digits);
        let members = |direction: &str| {
            let mut members: Vec<_> = by_member(transfer, direction).into_iter().collect();
            members.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
            members.into_iter().map(|(name, _)| name).collect::<Vec<_>>().join(", ")
        };
        table.row(vec![
            format!(
                "{} {}",
                transfer["repository"].as_str().unwrap_or_default(),
                digits.get(..DIGITS_SHOWN).unwrap_or(digits)
            ),
            output::size(number("size")),
            format!("{} %", number("held").saturating_mul(100) / number("size").max(1)),
            output::size(number("received_per_second")),
            output::size(number("sent_per_second")),
            members("received"),
            members("sent"),
        ]);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn speeds_are_the_difference_between_two_looks() {
        let look = |held: u64, one: u64, two: u64| {
            json!({ "transfers": [{
                "digest": "sha256:0123456789abcdef", "repository": "you/app", "size": 4096, "held": held,
                "received": { "one": one, "two": two }, "sent": {},
            }] })
        };
        let transfers = with_speed(&look(0, 0, 0), &look(2048, 512, 1536), 2.0);
        assert_eq!(transfers[0]["received_per_second"], 1024);
        let text = shown(&transfers);
        let row: Vec<&str> = text.lines().nth(1).unwrap().split_whitespace().collect();
        let expected = "you/app 0123456789ab 4.00 KiB 50 % 1.00 KiB 0 B two, one";
        assert_eq!(row.join(" "), expected);
        assert!(shown(&[]).contains("no large layer"));
    }
}
