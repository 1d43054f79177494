//! Builds and validates LDAP search filters (RFC 4515). To prevent injection, every value is escaped here, and no DN is
//! ever built from a user name.

use ldap3::{ldap_escape, parse_filter};

use super::{Settings, SettingsError};

/// Validates the attribute and the filters of the settings.
pub(super) fn check(settings: &Settings) -> Result<(), SettingsError> {
    let Settings { name_attribute, user_filter, group_filter, .. } = settings;
    let is_attribute_char = |letter: char| letter.is_ascii_alphanumeric() || letter == '-';
    if !name_attribute.starts_with(|first: char| first.is_ascii_alphabetic())
        || !name_attribute.chars().all(is_attribute_char)
    {
        return Err(SettingsError::Attribute(name_attribute.clone()));
    }
    let is_filter = |text: &str| text.starts_with('(') && parse_filter(text).is_ok();
    if let Some(filter) = user_filter {
        if !is_filter(filter) {
            return Err(SettingsError::Filter { key: "user_filter", example: "(objectClass=person)" });
        }
        if ["{user}", "{dn}", "{0}", "%s"].iter().any(|placeholder| filter.contains(placeholder)) {
            return Err(SettingsError::Placeholder);
        }
    }
    if !is_filter(group_filter) {
        return Err(SettingsError::Filter { key: "group_filter", example: "(member={dn})" });
    }
    if !group_filter.contains("{dn}") && !group_filter.contains("{user}") {
        return Err(SettingsError::NoPlaceholder);
    }
    Ok(())
}

/// The filter for the people whose `attribute` has this value.
pub(super) fn people(settings: &Settings, attribute: &str, value: &[u8]) -> String {
    let value: String = value.iter().map(|byte| format!("\\{byte:02x}")).collect();
    format!("(&({attribute}={value}){})", settings.user_filter.as_deref().unwrap_or_default())
}

/// The filter for all people.
pub(super) fn anybody(settings: &Settings) -> &str {
    settings.user_filter.as_deref().unwrap_or("(objectClass=*)")
}

/// The filter for the groups of a person: `template`, with `{dn}` and `{user}` replaced by the escaped values.
pub(super) fn groups(template: &str, dn: &str, user: &str) -> String {
    // Split at `{dn}` first, so that a placeholder inside a substituted value is not replaced.
    let parts: Vec<_> =
        template.split("{dn}").map(|part| part.replace("{user}", &ldap_escape(user))).collect();
    parts.join(ldap_escape(dn).as_ref())
}

/// The filter for the groups that have one of these names. People have a `cn` too, and may be below the same base.
pub(super) fn namesakes(names: &[String]) -> String {
    let mut any_name = String::new();
    for name in names {
        any_name.extend(["(cn=", ldap_escape(name.as_str()).as_ref(), ")"]);
    }
    format!("(&(|{any_name})(!(objectClass=person)))")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_stay_text() {
        assert_eq!(
            groups("(|(member={dn})(memberUid={user}))", r"cn=O\, {user} (x),dc=a", "*{dn}"),
            r"(|(member=cn=O\5c, {user} \28x\29,dc=a)(memberUid=\2a{dn}))"
        );
    }
}
