//! What a request changes, for the audit log: the fields of its form or JSON body, without secrets.

use dockless_oci::Tag;
use http::{HeaderMap, Response};
use serde_json::{Map, Value};

use crate::query::Query;

/// The fields whose text is logged. That of all others is redacted, so that a new secret field cannot leak.
const SHOWN: &str = "administrator days delete deleted_ms digest do from from_repository grants id image keep members name node owner \
                     pattern permission public pull push repositories repository role subject tag team to user \
                     within_ms without";

/// The headers in which the older object service names its files.
const PATH_HEADERS: [&str; 3] = ["path", "source-path", "dest-path"];

/// Limits for one entry, as anybody can send a request that is refused.
const FIELDS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 32;
const VALUE_CHARS_MAX: usize = 1024;

/// Named values for an entry of the audit log. As an extension of a response, they are added to its entry.
#[derive(Clone, Debug)]
pub struct Details(pub(super) Map<String, Value>);

impl Details {
    /// The keys of the objects that a request has changed.
    #[must_use]
    pub fn of_keys(keys: Vec<String>) -> Self {
        Self(Map::from_iter([("keys".to_owned(), keys.into())]))
    }

    /// What a request has changed in the settings of the registry, and their version afterwards.
    #[must_use]
    pub fn of_settings(version: &str, changes: Vec<String>) -> Self {
        let changes = changes.into_iter().map(|change| shortened(change.into())).collect();
        Self(Map::from_iter([("version".to_owned(), version.into()), ("changes".to_owned(), changes)]))
    }

    /// Tags that were deleted, and the number of further ones.
    pub(super) fn of_deleted(tags: &[Tag], more: usize) -> Self {
        let named = ("deleted_tags".to_owned(), Value::from_iter(tags.iter().map(Tag::as_str)));
        let more = (more > 0).then(|| ("more_deleted_tags".to_owned(), more.into()));
        Self([named].into_iter().chain(more).collect())
    }

    /// Those of a JSON object.
    pub(super) fn of_json(body: &[u8]) -> Option<Self> {
        Self::of_fields(serde_json::from_slice::<Map<_, _>>(body).ok()?.into_iter().collect())
    }

    /// Those of a form.
    pub(super) fn of_form(body: &[u8]) -> Option<Self> {
        let pairs = Query::parse(std::str::from_utf8(body).ok()?).ok()?.into_pairs();
        Self::of_fields(pairs.into_iter().map(|(name, value)| (name, value.into())).collect())
    }

    /// Those of a call of the older object service.
    pub fn of_path_headers(headers: &HeaderMap) -> Self {
        let field = |name: &str| {
            Some((name.to_owned(), shortened(String::from_utf8_lossy(headers.get(name)?.as_bytes()).into())))
        };
        Self(PATH_HEADERS.into_iter().filter_map(field).collect())
    }

    fn of_fields(mut fields: Vec<(String, Value)>) -> Option<Self> {
        let is_shown = |name: &str| SHOWN.split(' ').any(|shown| shown == name);
        fields.retain(|(name, value)| name.len() <= NAME_BYTES_MAX && !value.is_null());
        fields.sort_by_key(|(name, _)| !is_shown(name));
        let mut kept = Map::new();
        // Extra or repeated fields must not hide the ones that count, which are the first of each name.
        for (name, value) in fields {
            if is_shown(&name) {
                kept.entry(name).or_insert_with(|| shortened(value));
            } else if kept.len() < FIELDS_MAX {
                let is_harmless = value.is_boolean() || (value.is_number() && name.ends_with("_ms"));
                kept.entry(name).or_insert(if is_harmless { value } else { "[redacted]".into() });
            }
        }
        (!kept.is_empty()).then_some(Self(kept))
    }

    /// Adds to the entry of a response what only its handler knows.
    pub fn attach<B>(mut response: Response<B>, fields: &[(&str, &str)]) -> Response<B> {
        let fields = fields.iter().map(|(name, value)| ((*name).to_owned(), shortened((*value).into())));
        response.extensions_mut().insert(Self(fields.collect()));
        response
    }
}

fn shortened(value: Value) -> Value {
    // Forms ignore blanks around their values.
    let value = value.as_str().map(|text| Value::from(text.trim())).unwrap_or(value);
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    text.char_indices().nth(VALUE_CHARS_MAX).map_or(value, |(end, _)| format!("{}...", &text[..end]).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn padding_hides_no_field_and_secrets_are_redacted() {
        let padding: String = (0..100).map(|number| format!("x{number}=1&")).collect();
        let form = format!(
            "new=secret&{padding}name={}carol&name=other&image={}",
            "+".repeat(2000),
            "a".repeat(9000)
        );
        let Details(fields) = Details::of_form(form.as_bytes()).unwrap();
        assert_eq!([&fields["name"], &fields["new"]], ["carol", "[redacted]"]);
        assert!(Value::from(fields).to_string().len() < 2 * VALUE_CHARS_MAX);
    }
}
