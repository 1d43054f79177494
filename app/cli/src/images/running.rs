//! `dockless running`: which images have containers, and on which machines.

use clap::Args;
use dockless_config::failure::Failure;
use dockless_oci::target::Target;
use dockless_rest::operations as op;
use dockless_rest::running::{self, ForgottenMachines, RunningImage, containers};

use crate::NodeArgs;
use crate::admin_client::pages::Pages;
use crate::terminal::output::{self, JsonList, Table};

/// `dockless running [IMAGE]`.
#[derive(Args)]
#[command(after_help = "\
Agents, and nodes with an engine, report their containers, stopped ones included.
Retention keeps the images of these. You see the images that you may pull, and
only administrators see machines.

  dockless running
  dockless running team/shop:1.4
  dockless running --forget edge-17")]
pub(crate) struct Running {
    /// Only this REPOSITORY, REPOSITORY:TAG or REPOSITORY@DIGEST, with its machines
    image: Option<Target>,
    /// List the machines of all images
    #[arg(long)]
    machines: bool,
    /// Forget the containers of a machine that is gone, instead of keeping their images for 30 days
    #[arg(long, value_name = "MACHINE", conflicts_with_all = ["image", "machines"])]
    forget: Option<String>,
    #[command(flatten)]
    node: NodeArgs,
}

impl Running {
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let mut client = self.node.connect().await?;
        if let Some(machine) = &self.forget {
            let forgotten: ForgottenMachines =
                client.ask(op::ForgetMachine::at().with("machine", machine)).await?;
            if self.node.json {
                return output::json(&forgotten);
            }
            return output::line(&format!("forgot the containers of {machine}, until it reports again"));
        }
        let mut request = op::ListRunning::at();
        if let Some(Target { repository, reference }) = &self.image {
            request = request.with("repository", repository);
            if let Some(reference) = reference {
                request = request.with("reference", reference);
            }
        }
        let mut pages = Pages::of(request);
        let mut json = JsonList::new("images");
        let mut table = Table::new(&["IMAGE", "DIGEST", "WHERE", "CONTAINERS", "SINCE", "NOTE"]);
        let mut gaps = Vec::new();
        let mut is_empty = true;
        while let Some(page) = pages.next(&mut client).await? {
            is_empty &= page.images.is_empty();
            if self.node.json {
                json.extend(&page.images)?;
            } else {
                page.images.iter().try_for_each(|image| self.add_rows(&mut table, image))?;
            }
            gaps.extend(page.gaps);
        }
        gaps.sort();
        gaps.dedup();
        if self.node.json {
            json.finish(&running::Running { gaps: gaps.clone(), ..running::Running::default() })?;
        } else if is_empty {
            output::note(
                "no such containers were reported; only agents and nodes with `engine.addresses` report theirs",
            );
        } else {
            output::text(&table.render())?;
        }
        if gaps.is_empty() {
            return Ok(());
        }
        gaps.iter().for_each(|gap| output::note(&output::visible(gap)));
        Err(Failure::failed("the list may be incomplete"))
    }

    fn add_rows(&self, table: &mut Table, image: &RunningImage) -> Result<(), Failure> {
        let mut notes = Vec::new();
        if image.repository.is_none() {
            notes.push("not in this registry".to_owned());
        }
        if image.tag_has_moved {
            notes.push("the tag has moved on".to_owned());
        }
        let mut add = |place: String, containers: String, since_ms: u64, note: Option<String>| {
            let note = Vec::from_iter(notes.iter().cloned().chain(note)).join("; ");
            let digits = output::digits(&image.digest).to_owned();
            table.row(vec![image.name.clone(), digits, place, containers, output::date(since_ms), note]);
            table.print_if_long()
        };
        let has_details = self.machines || self.image.is_some() || image.places.len() == 1;
        if image.places.is_empty() || !has_details {
            let machines = output::count(image.machine_count as u64, "machine");
            return add(machines, containers(image.running, image.stopped), image.since_ms, None);
        }
        for place in &image.places {
            let silence =
                place.silent_since_ms.map(|at_ms| format!("no report since {}", output::date(at_ms)));
            let name = format!("{} {}", place.machine, place.owner()).trim_end().to_owned();
            add(name, containers(place.running, place.stopped), place.since_ms, silence)?;
        }
        Ok(())
    }
}
