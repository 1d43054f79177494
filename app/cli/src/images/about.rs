//! `dockless about`: the overview of a repository.

use clap::Args;
use dockless_config::failure::Failure;
use dockless_oci::target::Target;
use dockless_registry::PullCount;
use dockless_registry::access::{Audience, Visibility};
use dockless_rest::images::Details;
use dockless_rest::operations as op;
use dockless_rest::repositories::Overview;

use super::scan;
use crate::NodeArgs;
use crate::admin_client::{Received, missing};
use crate::terminal::output;

/// `dockless about REPOSITORY`.
#[derive(Args)]
#[command(after_help = "\
Description, signature and scans are those of the tag `latest`, or else of the
newest tag. `dockless inspect` shows the same for any image.")]
pub(crate) struct About {
    /// The repository
    repository: Target,
    #[command(flatten)]
    node: NodeArgs,
}

impl About {
    /// Prints the overview.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let repository = self.repository.whole()?;
        let mut client = self.node.connect().await?;
        let answer: Received<Overview> =
            match client.ask(op::ShowOverview::at().with("repository", repository)).await {
                Ok(answer) => answer,
                Err(failure) => return Err(missing::explain(&mut client, &self.repository, failure).await),
            };
        if self.node.json {
            return output::json(&answer);
        }
        let mut fields = vec![
            ("repository", Some(repository.to_string())),
            ("tags", Some(answer.tags.to_string())),
            ("size", Some(output::size(answer.bytes))),
            ("current tag", answer.tag.as_ref().map(ToString::to_string)),
        ];
        fields.extend(answer.current.iter().flat_map(of_image));
        fields.extend(of_use(answer.pulls, &answer.audience));
        output::text(&lines(fields))
    }
}

/// A name, and its value if that is known.
pub(super) type Field = (&'static str, Option<String>);

/// A line for each field that has a value.
pub(super) fn lines(fields: Vec<Field>) -> String {
    let lines = fields
        .into_iter()
        .filter_map(|(name, value)| Some(format!("{name:<14}{}\n", output::visible(&value?))));
    lines.collect()
}

/// What a manifest is, and whether it is signed and vulnerable.
pub(super) fn of_image(Details { about, trust, scans, .. }: &Details) -> Vec<Field> {
    let signed = match trust.signatures.iter().find(|signature| signature.trusted) {
        Some(trusted) => format!("by {}", trusted.signer.as_deref().unwrap_or("a trusted signer")),
        None if trust.signatures.is_empty() => "no".to_owned(),
        None if trust.signatures.iter().any(|signature| signature.problem.is_some()) => {
            "not by a trusted signer".to_owned()
        }
        None => "yes, not verified: no policy names a signer".to_owned(),
    };
    vec![
        ("kind", Some(about.kind.clone())),
        ("title", about.title.clone()),
        ("description", about.description.clone()),
        ("version", about.version.clone()),
        ("source", about.source.clone()),
        ("revision", about.revision.clone()),
        ("licenses", about.licenses.clone()),
        ("url", about.url.clone()),
        ("signed", Some(signed)),
        ("scans", scans.state.map(|state| state.as_str().to_owned())),
        ("vulnerable", scans.vulnerabilities.as_ref().map(scan::counts)),
    ]
}

/// The pulls of a manifest or repository, and who can pull it.
pub(super) fn of_use(pulls: PullCount, audience: &Audience) -> [Field; 4] {
    let readers = audience.readers.iter().flatten();
    let readers: Vec<_> = readers.map(|reader| format!("{} ({})", reader.name, reader.by)).collect();
    let visibility = match audience.visibility {
        Visibility::Public => "public",
        Visibility::Internal => "internal",
        Visibility::Private => "private",
    };
    [
        ("pulls", Some(pulls.count.to_string())),
        ("last pull", pulls.last_ms.map(output::date)),
        ("visibility", Some(visibility.to_owned())),
        ("readers", (!readers.is_empty()).then(|| readers.join(", "))),
    ]
}
