//! Validates the names of users, organisations, teams and robots, and derives account names for OpenID and LDAP users.
//!
//! A user or organisation owns the namespace of its name: the repositories below `NAME/`.

use dockless_oci::Digest;
use dockless_oci::RepositoryName;
use unicode_normalization::UnicodeNormalization as _;
use unicode_normalization::char::is_combining_mark;

use super::AccountError;
use crate::namespace::Namespace;
use crate::policy::ANONYMOUS;
use crate::rows::directory::{Directory, PUBLIC};
use crate::rules::AccessRules;

/// The longest name in characters. This leaves enough room for repository names, which begin with the account name.
pub(crate) const CHARS_MAX: usize = 64;

/// Names with a meaning of their own: in rules and logs, and in paths below `/v2/`.
const RESERVED: [&str; 3] = [ANONYMOUS, "administrator", "token"];

/// A name with one of these endings is taken for the host of a registry, not for a person's `first.last`.
const HOST_ENDINGS: [&str; 9] =
    [".io", ".com", ".org", ".net", ".dev", ".aws", ".lan", ".local", ".internal"];

/// Checks that a name can begin the name of a repository.
pub(crate) fn check(name: &str) -> Result<(), AccountError> {
    if name.contains('/') || name.len() > CHARS_MAX || RepositoryName::parse(name).is_err() {
        return Err(AccountError::Invalid(format!(
            "{:?} cannot be a name: it has 1 to {CHARS_MAX} lower-case letters and digits, with '.', '_' or '-' only \
             between them, as it begins the names of repositories",
            name.chars().take(2 * CHARS_MAX).collect::<String>()
        )));
    }
    if RESERVED.contains(&name) {
        return Err(AccountError::Invalid(format!("the name {name} has a special meaning: choose another")));
    }
    Ok(())
}

/// Checks the name of a new user, who will own all repositories below that name.
///
/// A user must not get a reserved namespace, such as `volumes`. An organisation may have one, because that is how an
/// administrator delegates such a namespace.
pub(crate) fn check_user(name: &str, upstreams: &[String]) -> Result<(), AccountError> {
    check(name)?;
    // Strip the port: in repository names, a registry is written as `HOST_PORT`.
    let host = match name.rsplit_once('_') {
        Some((host, port)) if port.parse::<u16>().is_ok() => host,
        _ => name,
    };
    let is_registry = HOST_ENDINGS.iter().any(|ending| host.ends_with(ending))
        || upstreams.iter().any(|upstream| upstream == name);
    let contents = match Namespace::named(host) {
        Some(namespace) => namespace.contents(),
        None if is_registry => "the images of another registry",
        None => return Ok(()),
    };
    Err(AccountError::Invalid(format!(
        "the name {name} is reserved, because {name}/... holds {contents}: choose another"
    )))
}

/// The valid name that is closest to `text`, a person's name; empty if `text` has no Latin letter or digit.
pub(crate) fn simplified(text: &str) -> String {
    let text = text.to_lowercase();
    if check(&text).is_ok() {
        return text;
    }
    let mut name = String::new();
    for letter in text.nfkd().filter(|letter| !is_combining_mark(*letter)) {
        match letter {
            'a'..='z' | '0'..='9' => name.push(letter),
            '\'' | '’' => {}
            // Letters that Unicode does not decompose.
            'ß' => name.push_str("ss"),
            'æ' => name.push_str("ae"),
            'œ' => name.push_str("oe"),
            'þ' => name.push_str("th"),
            'ø' => name.push('o'),
            'ł' => name.push('l'),
            'ı' => name.push('i'),
            'đ' | 'ð' => name.push('d'),
            // Any other character is a separator. Drop it at the start, and after another separator.
            _ if !name.ends_with(char::is_alphanumeric) => {}
            '.' | '_' => name.push(letter),
            _ => name.push('-'),
        }
    }
    name.truncate(CHARS_MAX);
    name.trim_end_matches(['.', '_', '-']).to_owned()
}

/// The account name for a person whom the identity provider or LDAP directory calls `name`. If nothing of `name` is
/// usable, the name is derived from `subject`, the person's id there.
pub(crate) fn account_name(name: &str, subject: &str) -> String {
    match simplified(name) {
        name if name.is_empty() => format!("user-{:.8}", Digest::sha256(subject.as_bytes()).hex()),
        name => name,
    }
}

/// Whether this name must not be given to an account that is created at a first login. That is so if the name is
/// invalid for a user, or if a pattern below it is public.
pub(crate) fn is_reserved(rules: &AccessRules, directory: &Directory, name: &str) -> bool {
    let public = format!("{PUBLIC}{name}/");
    check_user(name, &rules.settings.upstreams).is_err()
        || directory.rows.rows.keys().any(|key| key.starts_with(&public))
}

/// Whether a setting or an organisation already mentions this name, although no account has it yet.
pub(crate) fn is_promised(rules: &AccessRules, directory: &Directory, name: &str) -> bool {
    rules.settings.administrators.iter().any(|user| user == name)
        || rules.account_policy.mentions(name)
        || directory.rights(name).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_people_become_valid_names() {
        for (text, expected) in [
            ("Pat.O'Hara", "pat.ohara"),
            ("Jörg Weiß", "jorg-weiss"),
            (" Łukasz  Søren ", "lukasz-soren"),
            ("sam+work", "sam-work"),
            ("h.-p.meier", "h.p.meier"),
            ("a--b", "a--b"),
            ("李明", ""),
        ] {
            assert_eq!(simplified(text), expected);
        }
        assert_eq!(check(&simplified(&"é ".repeat(100))), Ok(()));
    }
}
