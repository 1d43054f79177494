//! `dockless history`: the images that a tag has named.

use clap::Args;
use dockless_config::failure::Failure;
use dockless_oci::Reference;
use dockless_oci::target::Target;
use dockless_rest::{activity, operations as op};
use dockless_runtime::Runtime;

use crate::NodeArgs;
use crate::admin_client::{Received, missing};
use crate::terminal::output::{self, Table};

/// `dockless history REPOSITORY:TAG`.
#[derive(Args)]
#[command(after_help = "\
An image is listed until it is deleted, or a rule removes it.
To go back to one, also after the tag was deleted:

  dockless tag you/app@sha256:... 1")]
pub(crate) struct History {
    /// The tag: REPOSITORY:TAG
    image: Target,
    #[command(flatten)]
    node: NodeArgs,
}

impl History {
    /// Prints the images, the latest first.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let Target { repository, reference: Some(Reference::Tag(tag)) } = &self.image else {
            return Err(Failure::usage(format!("`{}` has no tag", self.image))
                .hint(format!("write `{}:TAG`", self.image.repository)));
        };
        let mut client = self.node.connect().await?;
        let history: Received<activity::History> =
            match client.ask(op::ShowHistory::at(repository, tag)).await {
                Ok(history) => history,
                Err(failure) => return Err(missing::explain(&mut client, &self.image, failure).await),
            };
        if self.node.json {
            return output::json(&history);
        }
        let (mut table, now_ms) = (Table::new(&["IMAGE", "SINCE", "UNTIL"]), Runtime::real().clock.unix_ms());
        let ago = |at_ms: u64| format!("{} ago", output::elapsed(now_ms.saturating_sub(at_ms) / 1000));
        for image in &history.images {
            let (since, until) =
                (image.since_ms.map_or("-".to_owned(), ago), image.until_ms.map_or("now".to_owned(), ago));
            let by =
                |user: &Option<String>| user.as_ref().map(|user| format!(" by {user}")).unwrap_or_default();
            let (since, until) = (since + &by(&image.pushed_by), until + &by(&image.deleted_by));
            table.row(vec![format!("{repository}@{}", image.digest), since, until]);
        }
        output::text(&table.render())?;
        if let Some(earlier) = history.images.iter().find(|image| image.until_ms.is_some()) {
            output::note(&format!("to go back: dockless tag {repository}@{} {tag}", earlier.digest));
        }
        Ok(())
    }
}
