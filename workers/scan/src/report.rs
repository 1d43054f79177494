//! Reads the vulnerabilities from the JSON reports of Trivy (schema 2) and Grype.

use dockless_registry::scans::{Severity, Vulnerability};
use serde::Deserialize;
use serde::de::IgnoredAny;

/// How much of a description is kept.
const TITLE_CHARS_MAX: usize = 200;

/// The members by which the formats are recognised.
#[derive(Deserialize)]
struct Shape {
    #[serde(rename = "SchemaVersion")]
    schema: Option<u64>,
    #[serde(rename = "ArtifactName")]
    artifact: Option<IgnoredAny>,
    matches: Option<IgnoredAny>,
    descriptor: Option<IgnoredAny>,
}

/// Go leaves out an empty list, or writes `null`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Trivy {
    results: Option<Vec<TrivyTarget>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TrivyTarget {
    vulnerabilities: Option<Vec<TrivyEntry>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TrivyEntry {
    #[serde(rename = "VulnerabilityID")]
    id: String,
    #[serde(rename = "VendorIDs")]
    aliases: Option<Vec<String>>,
    pkg_name: Option<String>,
    installed_version: Option<String>,
    fixed_version: Option<String>,
    severity: Option<String>,
    title: Option<String>,
    description: Option<String>,
    #[serde(rename = "PrimaryURL")]
    url: Option<String>,
}

#[derive(Deserialize)]
struct Grype {
    matches: Vec<GrypeMatch>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct GrypeMatch {
    vulnerability: GrypeEntry,
    related_vulnerabilities: Option<Vec<GrypeEntry>>,
    artifact: GrypePackage,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct GrypeEntry {
    id: String,
    severity: Option<String>,
    description: Option<String>,
    data_source: Option<String>,
    fix: Option<GrypeFix>,
}

#[derive(Deserialize)]
struct GrypeFix {
    versions: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct GrypePackage {
    name: String,
    version: Option<String>,
}

/// Why a report cannot be used. Each message continues the name of the scanner.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReportError {
    #[error("printed a report that cannot be read ({0})")]
    Invalid(#[from] serde_json::Error),
    #[error("printed a report of schema {0}, which this release does not know")]
    Schema(u64),
}

/// The vulnerabilities in an output; `None` if it is no such report. One that cannot be read is an error, not an empty list.
pub(crate) fn parse(output: &[u8]) -> Result<Option<Vec<Vulnerability>>, ReportError> {
    let shape =
        serde_json::from_slice::<Shape>(output).ok().filter(|_| output.trim_ascii_start().starts_with(b"{"));

    match shape {
        Some(Shape { schema: Some(2), artifact: Some(_), .. }) => {
            let targets = serde_json::from_slice::<Trivy>(output)?.results.into_iter().flatten();
            Ok(Some(targets.flat_map(|target| target.vulnerabilities).flatten().map(of_trivy).collect()))
        }
        Some(Shape { schema: Some(other), artifact: Some(_), .. }) => Err(ReportError::Schema(other)),
        Some(Shape { matches: Some(_), descriptor: Some(_), .. }) => {
            let matches = serde_json::from_slice::<Grype>(output)?.matches;
            Ok(Some(matches.into_iter().map(of_grype).collect()))
        }
        _ => Ok(None),
    }
}

/// False for Trivy with `--scanners secret`, whose report looks like one without vulnerabilities.
pub(crate) fn looks_for_vulnerabilities(command: &[String]) -> bool {
    let words: Vec<_> = command.iter().flat_map(|word| word.split([' ', '='])).collect();
    let mut chosen = words.windows(2).filter(|pair| pair[0] == "--scanners").peekable();
    chosen.peek().is_none() || chosen.any(|pair| pair[1].contains("vuln"))
}

/// Whether a command runs Grype: directly, in a shell or in a container.
pub(crate) fn runs_grype(command: &[String]) -> bool {
    let mut words = command.iter().flat_map(|word| word.split_whitespace());
    words.any(|word| word.split([':', '@']).any(|path| path.rsplit('/').next() == Some("grype")))
}

/// Whether the standard error has the line with which Trivy gives up.
pub(crate) fn is_fatal(log: &[u8]) -> bool {
    String::from_utf8_lossy(log).lines().any(|line| line.split_whitespace().nth(1) == Some("FATAL"))
}

/// Whether an output is empty, or a JSON object that does not end.
pub(crate) fn is_cut_off(output: &[u8]) -> bool {
    output.trim_ascii_start().first().is_none_or(|first| *first == b'{')
        && serde_json::from_slice::<IgnoredAny>(output).is_err_and(|error| error.is_eof())
}

fn of_trivy(entry: TrivyEntry) -> Vulnerability {
    Vulnerability {
        id: entry.id,
        severity: severity(entry.severity),
        package: entry.pkg_name.unwrap_or_default(),
        installed: entry.installed_version.unwrap_or_default(),
        fixed: entry.fixed_version.filter(|version| !version.is_empty()),
        title: title(entry.title.or(entry.description)),
        url: entry.url,
        aliases: entry.aliases.unwrap_or_default(),
    }
}

fn of_grype(GrypeMatch { vulnerability, related_vulnerabilities, artifact }: GrypeMatch) -> Vulnerability {
    let related = related_vulnerabilities.unwrap_or_default();
    let versions = vulnerability.fix.and_then(|fix| fix.versions).filter(|versions| !versions.is_empty());
    Vulnerability {
        severity: severity(vulnerability.severity),
        package: artifact.name,
        installed: artifact.version.unwrap_or_default(),
        fixed: versions.map(|versions| versions.join(", ")),
        title: title(
            vulnerability.description.or_else(|| related.iter().find_map(|one| one.description.clone())),
        ),
        url: vulnerability.data_source,
        aliases: related.into_iter().map(|one| one.id).filter(|id| *id != vulnerability.id).collect(),
        id: vulnerability.id,
    }
}

fn severity(name: Option<String>) -> Severity {
    name.as_deref().and_then(Severity::parse).unwrap_or(Severity::Unknown)
}

fn title(text: Option<String>) -> Option<String> {
    text.filter(|text| !text.is_empty()).map(|text| text.chars().take(TITLE_CHARS_MAX).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_without_findings_is_an_empty_list() {
        for output in [
            r#"{"SchemaVersion":2,"ArtifactName":"a"}"#,
            r#"{"SchemaVersion":2,"ArtifactName":"a","Results":[{"Target":"t","Vulnerabilities":null}]}"#,
            r#"{"matches":[],"descriptor":{"name":"grype"}}"#,
        ] {
            assert_eq!(parse(output.as_bytes()).unwrap(), Some(Vec::new()), "{output}");
        }
    }

    #[test]
    fn trivy_can_be_told_to_look_for_other_things() {
        for (option, expected) in
            [("--quiet", true), ("--scanners vuln,secret", true), ("--scanners=secret", false)]
        {
            assert_eq!(looks_for_vulnerabilities(&["trivy".to_owned(), option.to_owned()]), expected);
        }
    }

    #[test]
    fn other_output_is_never_an_empty_list() {
        for output in ["", "{}", "[2,1,1,1]", "ok", r#"{"SchemaVersion":2,"ArtifactName":"a","Results":["#] {
            assert_eq!(parse(output.as_bytes()).unwrap(), None, "{output}");
        }
        for output in [
            r#"{"SchemaVersion":3,"ArtifactName":"a"}"#,
            r#"{"SchemaVersion":2,"ArtifactName":"a","Results":[{"Vulnerabilities":[{}]}]}"#,
            r#"{"matches":[{"id":"x"}],"descriptor":{}}"#,
        ] {
            assert!(parse(output.as_bytes()).is_err(), "{output}");
        }
    }
}
