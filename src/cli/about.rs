//! `dockless about`: the overview of a repository.

use clap::Args;
use serde_json::Value;

use super::target::Target;
use super::{NodeArgs, missing, scan};
use crate::failure::Failure;
use crate::output;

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
        let answer: Value = match client.get(&format!("overview?repository={repository}")).await {
            Ok(answer) => answer,
            Err(failure) => return Err(missing::explain(&mut client, &self.repository, failure).await),
        };
        if self.node.json {
            return output::json(&answer);
        }
        let mut fields = vec![
            ("repository", Some(repository.to_string())),
            ("tags", answer["tags"].as_u64().map(|tags| tags.to_string())),
            ("size", answer["bytes"].as_u64().map(output::size)),
            ("current tag", answer["tag"].as_str().map(str::to_owned)),
        ];
        fields.extend(of_image(&answer["current"]));
        fields.extend(of_use(&answer));
        let line =
            |(name, value): (&str, Option<String>)| Some(format!("{name:<14}{}\n", output::visible(&value?)));
        output::text(&fields.into_iter().filter_map(line).collect::<String>())
    }
}

/// What a manifest is, and whether it is signed and vulnerable.
pub(super) fn of_image(manifest: &Value) -> Vec<(&'static str, Option<String>)> {
    let names = ["kind", "title", "description", "version", "source", "revision", "licenses", "url"];
    let mut fields = Vec::from(names.map(|name| (name, manifest["about"][name].as_str().map(str::to_owned))));
    let signed = manifest["trust"]["signatures"].as_array().map(|signatures| {
        match signatures.iter().find(|signature| signature["trusted"] == true) {
            Some(trusted) => format!("by {}", trusted["signer"].as_str().unwrap_or("a trusted signer")),
            None if signatures.is_empty() => "no".to_owned(),
            None => "not by a trusted signer".to_owned(),
        }
    });
    let scans = &manifest["scans"];
    fields.push(("signed", signed));
    fields.push(("scans", scans["state"].as_str().map(str::to_owned)));
    fields.push(("vulnerable", scan::counts(&scans["vulnerabilities"])));
    fields
}

/// The pulls of a manifest or repository, and who can pull it.
pub(super) fn of_use(answer: &Value) -> [(&'static str, Option<String>); 4] {
    let (pulls, audience) = (&answer["pulls"], &answer["audience"]);
    let reader = |one: &Value| Some(format!("{} ({})", one["name"].as_str()?, one["by"].as_str()?));
    let readers: Vec<_> = audience["readers"].as_array().into_iter().flatten().filter_map(reader).collect();
    [
        ("pulls", pulls["count"].as_u64().map(|count| count.to_string())),
        ("last pull", pulls["last_ms"].as_u64().map(output::date)),
        ("visibility", audience["visibility"].as_str().map(str::to_owned)),
        ("readers", (!readers.is_empty()).then(|| readers.join(", "))),
    ]
}
