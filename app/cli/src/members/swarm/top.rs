//! `dockless swarm top`: the layers that this node exchanges with other members.

use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::time::Duration;

use clap::Args;
use dockless_config::failure::Failure;
use dockless_rest::nodes::{Transfer, Transfers};
use dockless_rest::operations as op;
use dockless_runtime::Runtime;
use serde::Serialize;
use serde_json::json;

use crate::NodeArgs;
use crate::terminal::output::{self, Table};

/// The time between two looks.
const LOOK_EVERY: Duration = Duration::from_secs(1);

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
        let mut before: Transfers = client.ask(op::ListTransfers::at()).await?;
        loop {
            let since = clock.monotonic();
            clock.sleep(LOOK_EVERY).await;
            let now: Transfers = client.ask(op::ListTransfers::at()).await?;
            let seconds = clock.monotonic().saturating_sub(since).as_secs_f64();
            let transfers = with_speed(&before, &now, seconds);
            if self.node.json {
                return output::json(&json!({ "transfers": transfers }));
            }
            if goes_on {
                output::clear_screen()?;
            }
            output::text(&shown(&transfers))?;
            if !goes_on {
                return Ok(());
            }
            before = now;
        }
    }
}

/// A transfer with its rates in bytes.
#[derive(Serialize)]
struct Measured {
    #[serde(flatten)]
    transfer: Transfer,
    received_per_second: u64,
    sent_per_second: u64,
}

/// The transfers of `now`, with their rates since `before`.
fn with_speed(before: &Transfers, now: &Transfers, seconds: f64) -> Vec<Measured> {
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a speed for people")]
    let speed = |now: &BTreeMap<String, u64>, before: Option<&BTreeMap<String, u64>>| {
        let bytes = now.values().sum::<u64>().saturating_sub(before.map_or(0, |bytes| bytes.values().sum()));
        (bytes as f64 / seconds.max(0.001)) as u64
    };
    let measure = |transfer: &Transfer| {
        let before = before.transfers.iter().find(|other| other.digest == transfer.digest);
        Measured {
            transfer: transfer.clone(),
            received_per_second: speed(&transfer.received, before.map(|before| &before.received)),
            sent_per_second: speed(&transfer.sent, before.map(|before| &before.sent)),
        }
    };
    now.transfers.iter().map(measure).collect()
}

fn shown(transfers: &[Measured]) -> String {
    if transfers.is_empty() {
        return "no large layer is exchanged with other members now\n".to_owned();
    }
    let mut table = Table::new(&["LAYER", ">SIZE", ">HERE", ">IN/S", ">OUT/S", "FROM", "TO"]);
    for Measured { transfer, received_per_second, sent_per_second } in transfers {
        let members = |by_name: &BTreeMap<String, u64>| {
            let mut members: Vec<_> = by_name.iter().collect();
            members.sort_by_key(|(_, bytes)| std::cmp::Reverse(**bytes));
            members.into_iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ")
        };
        table.row(vec![
            format!("{} {}", transfer.repository, output::digits(&transfer.digest)),
            output::size(transfer.size),
            format!("{} %", transfer.held.saturating_mul(100) / transfer.size.max(1)),
            output::size(*received_per_second),
            output::size(*sent_per_second),
            members(&transfer.received),
            members(&transfer.sent),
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
            let digest = format!("sha256:{}", "0123456789abcdef".repeat(4));
            let look = json!({ "transfers": [{
                "digest": digest, "repository": "you/app", "size": 4096, "held": held,
                "received": { "one": one, "two": two }, "sent": {},
            }] });
            serde_json::from_value::<Transfers>(look).unwrap()
        };
        let transfers = with_speed(&look(0, 0, 0), &look(2048, 512, 1536), 2.0);
        assert_eq!(transfers[0].received_per_second, 1024);
        let text = shown(&transfers);
        let row: Vec<&str> = text.lines().nth(1).unwrap().split_whitespace().collect();
        let expected = "you/app 0123456789ab 4.00 KiB 50 % 1.00 KiB 0 B two, one";
        assert_eq!(row.join(" "), expected);
        assert!(shown(&[]).contains("no large layer"));
    }
}
