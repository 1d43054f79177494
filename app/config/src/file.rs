//! The configuration file in TOML. Errors name the line.

use std::path::Path;

use toml::de::{DeTable, DeValue};
use toml::{Spanned, Table};

use super::ConfigError;
use super::keys::{self, Key};
use super::settings::Settings;

/// The maximum size of the configuration file. The largest reasonable one has a few thousand access rules of about 100
/// bytes.
pub(super) const FILE_BYTES_MAX: usize = 1 << 20;

/// Parses `text`, the contents of `path`, which is only used in errors.
///
/// # Errors
/// The first error: invalid syntax, an unknown key, or a value of the wrong type.
pub(super) fn parse(path: &Path, text: &str) -> Result<Table, ConfigError> {
    let invalid = |error: toml::de::Error| ConfigError::File {
        path: path.to_owned(),
        message: without_line(text, &error),
    };
    let spanned = DeTable::parse(text).map_err(invalid)?;
    if let Some((key, offset)) = unknown(spanned.get_ref(), "", &keys::keys()) {
        return Err(unknown_key(path, text, key, offset));
    }
    // The file is parsed as settings by itself first, so that type errors name the line.
    toml::from_str::<Settings>(text).map_err(invalid)?;
    text.parse().map_err(invalid)
}

/// The place and the cause of an error. The parser would also quote the line, which may have a secret.
fn without_line(text: &str, error: &toml::de::Error) -> String {
    let cause = error.message().trim_end();
    let Some(before) = error.span().and_then(|span| text.get(..span.start)) else { return cause.to_owned() };
    let whole_line = text[before.rfind('\n').map_or(0, |at| at + 1)..].lines().next().unwrap_or_default();
    let cause = with_brackets_advice(cause, whole_line.trim_start());
    let (line, start) = (before.matches('\n').count() + 1, before.rsplit('\n').next().unwrap_or_default());
    let is_key = |key: &&str| keys::keys().iter().any(|known| known.name.ends_with(*key)) && !key.is_empty();
    let key = start.split_once('=').map(|(key, _)| key.trim()).filter(is_key);
    let key = key.map(|key| format!(", in `{key}`")).unwrap_or_default();
    format!("line {line}, column {}{key}: {cause}", start.chars().count() + 1)
}

/// Says what to write where the parser only names the types that it has found and expected.
fn with_brackets_advice(cause: &str, line: &str) -> String {
    let header = line.strip_prefix('[').and_then(|rest| rest.trim_start_matches('[').split(']').next());
    let expects_list = cause.ends_with("expected a sequence");
    match header.map(str::trim) {
        Some(name) if expects_list => format!("there can be several of these, so write `[[{name}]]`"),
        Some(name) if line.starts_with("[[") && cause.starts_with("invalid type:") => {
            format!("there is only one of these, so write `[{name}]`")
        }
        None if expects_list => format!("{cause}; write a list in brackets: `[\"one\", \"another\"]`"),
        _ => cause.to_owned(),
    }
}

/// The first key in `table` that is not in `known`, and its position.
fn unknown(table: &DeTable<'_>, prefix: &str, known: &[Key]) -> Option<(String, usize)> {
    table.iter().find_map(|(key, value)| {
        let name = format!("{prefix}{}", key.get_ref());
        let own = known.iter().any(|known| known.name == name);
        let has_members = |suffix: &str| {
            let members = format!("{name}{suffix}");
            known.iter().any(|known| known.name.starts_with(&members))
        };
        match value.get_ref() {
            DeValue::Table(inner) if has_members(".") => unknown(inner, &format!("{name}."), known),
            DeValue::Array(items) if has_members("[].") => items
                .iter()
                .filter_map(|item| item.get_ref().as_table())
                .find_map(|inner| unknown(inner, &format!("{name}[]."), known)),
            _ if own || has_members(".") => None,
            _ => Some((name, Spanned::span(key).start)),
        }
    })
}

/// The error for an unknown key, with a suggestion.
fn unknown_key(path: &Path, text: &str, key: String, offset: usize) -> ConfigError {
    let known = keys::keys();
    let sections = keys::sections();
    let names =
        known.iter().map(|key| key.name.as_str()).chain(sections.iter().map(|section| section.name.as_str()));
    // A key of another section is meant only if it has the very same name.
    let is_possible = |name: &&str| match (key.rsplit_once('.'), name.rsplit_once('.').unwrap_or(("", name)))
    {
        (Some((section, last)), (of_name, last_of_name)) => section == of_name || last == last_of_name,
        (None, _) => !name.is_empty(),
    };
    let nearest = keys::nearest(&key, names.filter(is_possible)).map(str::to_owned);
    let line = text.get(..offset).map_or(1, |before| before.matches('\n').count() + 1);
    ConfigError::UnknownKey { path: path.to_owned(), line, key, nearest }
}
