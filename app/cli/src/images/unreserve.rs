//! `dockless unreserve`: frees the name of a removed repository.

use clap::Args;
use dockless_config::failure::{Exit, Failure};
use dockless_oci::target::Target;
use dockless_rest::operations as op;
use dockless_rest::repositories::Removed;

use crate::NodeArgs;
use crate::terminal::output;

/// `dockless unreserve REPOSITORY`.
#[derive(Args)]
#[command(after_help = "\
The name of a removed or renamed repository stays reserved, so that clients that
still pull it get an error. After this command, a mirror of Docker Hub serves
them whatever the Hub has under that name.")]
pub(crate) struct Unreserve {
    /// The removed repository
    repository: Target,
    #[command(flatten)]
    node: NodeArgs,
}

impl Unreserve {
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let repository = self.repository.whole()?;
        let request = op::UnreserveName::at().with("repository", repository);
        let freed: Removed = match self.node.connect().await?.ask(request).await {
            Err(failure) if failure.exit == Exit::NotFound => {
                return Err(Failure { message: format!("the name {repository} is not reserved"), ..failure });
            }
            answer => answer?,
        };
        if self.node.json {
            output::json(&freed)
        } else {
            output::line(&format!("freed the name {repository}"))
        }
    }
}
