//! The scans of an image: their states, the report of one, and requests for new ones.

use std::sync::Arc;

use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::{Digest, ErrorCode, Reference, RepositoryName};
use dockless_registry::access::Action;
use dockless_registry::scans::{ScanResult, ScanRow, ScanState, Severity};
use dockless_registry::{Error, RequestContext, TagUse};
use dockless_rest::scans::{Report, RequestedScans, Scans, VulnerabilityRow};
use dockless_runtime::BoxFuture;

/// How much of an output is returned. The blob has all of it.
const TEXT_BYTES_MAX: usize = 1 << 20;

/// `GET repositories/<name>/scans/<reference>?scan=&image=&severity=&q=&after=`, with pages of `n`.
pub fn scans<'a>(
    call: &'a Call<'_>,
    repository: &'a RepositoryName,
    reference: &'a Reference,
    n: usize,
) -> BoxFuture<'a, Result<Scans, ApiError>> {
    Box::pin(async move {
        let context = call.context(repository);
        let (digest, _) = call.gate().lookup(&context, reference, TagUse::Unmarked).await?.found()?;
        let summary = call.registry.scans().current_scan_summary(&context, &digest).await?;
        let given = |name: &str| call.query.get(name).map(str::trim).filter(|value| !value.is_empty());
        let (name, image) = (given("scan"), given("image"));
        let is_chosen = |row: &&ScanRow| {
            name.is_none_or(|name| name == row.name)
                && image.is_none_or(|image| {
                    image == row.digest.as_str() || Some(image) == row.platform.as_deref()
                })
        };
        let badness = |row: &&ScanRow| {
            let counts = row.result.as_ref().and_then(|result| result.vulnerabilities.as_ref());
            let worst = counts.map(|counts| counts.last_key_value().map(|(level, count)| (*level, *count)));
            (row.result.is_some() || row.error.is_some(), row.state, worst)
        };
        let report = match summary.scans.iter().rev().filter(is_chosen).max_by_key(badness).cloned() {
            Some(row) => Some(report(call, &context, row, n).await?),
            None if name.or(image).is_none() => None,
            None => {
                let message = format!("{repository}@{digest} has no such scan or platform");
                return Err(ApiError::bad(ErrorCode::Unsupported, message));
            }
        };
        Ok(Scans { repository: repository.clone(), digest, summary, report })
    })
}

async fn report(
    call: &Call<'_>,
    context: &RequestContext,
    scan: ScanRow,
    n: usize,
) -> Result<Report, ApiError> {
    let wrong = |message: &str| ApiError::bad(ErrorCode::Unsupported, message.to_owned());
    let given = |name: &str| call.query.get(name).map(str::trim).filter(|value| !value.is_empty());
    let lowest = lowest_severity(call)?;
    let sought = given("q").unwrap_or_default().to_lowercase();
    // A cursor is a position in the whole list. That of a search has a mark, because 0.4.0 counts only the matches.
    let mark = if sought.is_empty() { "" } else { "at-" };
    let start: usize = given("after")
        .map_or(Some(0), |after| after.strip_prefix(mark)?.parse().ok())
        .ok_or_else(|| wrong("`after` must be the `next` of the previous page"))?;
    let all = match &scan.result {
        Some(result) => call.registry.scans().vulnerabilities(&context.repository, result).await?,
        None => Arc::default(),
    };
    let mut matching = all.iter().enumerate().skip(start).filter(|(_, one)| {
        let mut names = one.aliases.iter().chain([&one.id, &one.package]);
        one.severity >= lowest
            && (sought.is_empty() || names.any(|name| name.to_lowercase().contains(&sought)))
    });
    let found = Vec::from_iter(matching.by_ref().take(n.max(1)).map(|(_, one)| one.clone()));
    let next = matching.next().map(|(position, _)| format!("{mark}{position}"));
    let rules = call.registry.policy().policy_rules(&context.repository);
    let now_ms = call.runtime.clock.unix_ms();
    let row = |vulnerability| VulnerabilityRow {
        refused: rules
            .iter()
            .flat_map(|rule| &rule.scans)
            .any(|policy| policy.refuses(&vulnerability, now_ms)),
        vulnerability,
    };
    let vulnerabilities = found.into_iter().map(row).collect();
    // Trivy also rejects images for secrets and misconfigurations, which only its output names.
    let is_needed = |one: &&ScanResult| {
        one.vulnerabilities.as_ref().is_none_or(|found| found.is_empty() && one.outcome == ScanState::Failed)
    };
    let newest = scan.error.as_ref().or(scan.result.as_ref());
    let (output, truncated) = text(call, context, newest.filter(is_needed).map(|one| &one.output)).await?;
    let (log, _) = text(call, context, newest.and_then(|one| one.log.as_ref())).await?;
    Ok(Report { scan, vulnerabilities, next, output, truncated, log })
}

/// The parameter `severity`.
pub(super) fn lowest_severity(call: &Call<'_>) -> Result<Severity, ApiError> {
    let levels = "`severity` is `critical`, `high`, `medium`, `low`, `negligible` or `unknown`";
    match call.query.get("severity").unwrap_or_default().trim() {
        "" => Ok(Severity::Unknown),
        name => Severity::parse(name).ok_or_else(|| ApiError::bad(ErrorCode::Unsupported, levels)),
    }
}

/// The start of a blob as text, and whether it is longer.
async fn text(
    call: &Call<'_>,
    context: &RequestContext,
    blob: Option<&Digest>,
) -> Result<(String, bool), Error> {
    let Some(blob) = blob else { return Ok((String::new(), false)) };
    let (bytes, is_longer) = call.gate().blob_prefix(context, blob, TEXT_BYTES_MAX).await?;
    Ok((String::from_utf8_lossy(&bytes).into_owned(), is_longer))
}

/// `POST repositories/<name>/scans/<reference>`
pub fn request<'a>(
    call: &'a Call<'_>,
    repository: &'a RepositoryName,
    reference: &'a Reference,
) -> BoxFuture<'a, Result<RequestedScans, ApiError>> {
    Box::pin(async move {
        let refused = |message: String| Err(ApiError::bad(ErrorCode::Unsupported, message));
        if !call.registry.scans().has_scans(repository) {
            return refused(format!("no `scan` in the configuration of this node covers {repository}"));
        }
        let context = call.context(repository);
        let gate = call.gate().with_permission(Action::Push);
        let (digest, _) = gate.lookup(&context, reference, TagUse::Unmarked).await?.found()?;
        match Box::pin(call.registry.scan_writer().rescan(&context, &digest)).await? {
            0 => refused(format!("only images are scanned, and {repository}@{digest} is not an image")),
            images => Ok(RequestedScans { repository: repository.clone(), digest, images }),
        }
    })
}
