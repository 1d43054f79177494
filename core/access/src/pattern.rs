//! Patterns for repository names and tags.

use dockless_oci::{RepositoryName, Tag};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The maximum length of a pattern in bytes. Repository names have at most 255 bytes.
pub const PATTERN_BYTES_MAX: usize = 255;

/// A pattern for repository names or tags.
///
/// `*` matches any characters except `/`, and `**` also matches `/`; both may match nothing. So `team/**` matches
/// `team/a` and `team/a/b`, but not `team`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
pub struct Pattern {
    text: Box<str>,
    tokens: Box<[Token]>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token {
    Byte(u8),
    /// `*`
    Component,
    /// `**`
    Anything,
}

/// Why a pattern is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// The text is empty or longer than [`PATTERN_BYTES_MAX`].
    #[error("a pattern has 1 to {PATTERN_BYTES_MAX} characters, this one has {0}")]
    Length(usize),
    /// A character that cannot be part of a name.
    #[error(
        "the pattern {pattern:?} contains {found:?}: letters, digits, '.', '_', '-', '/' and '*' are possible"
    )]
    Character {
        /// The pattern.
        pattern: String,
        /// The invalid character.
        found: char,
    },
    /// Three stars in a row.
    #[error("the pattern {0:?} contains '***': write '*' (one path component) or '**' (any number)")]
    Stars(String),
    /// No valid name matches.
    #[error("the pattern {pattern:?} matches no {names}{}", suggestion(.meant.as_deref()))]
    MatchesNothing {
        /// The pattern.
        pattern: String,
        /// The kind of name that the pattern is for, with a description of the valid names.
        names: &'static str,
        /// A similar pattern that can match.
        meant: Option<String>,
    },
}

const REPOSITORIES: &str =
    "repository: their names have lower-case letters and digits, with '.', '_', '-' or '/' only between them";

const TAGS: &str = "tag: they have letters, digits, '_', '.' and '-', and begin with none of the last two";

fn suggestion(meant: Option<&str>) -> String {
    meant.map(|meant| format!("; did you mean {meant:?}?")).unwrap_or_default()
}

impl Pattern {
    /// Parses a pattern for repository names. Refuses a pattern that no valid name matches.
    pub fn parse(text: &str) -> Result<Self, PatternError> {
        let pattern = Self::compile(text)?;
        let is_possible = |text: &str| can_match(text, |name| RepositoryName::parse(name).is_ok());
        if is_possible(text) {
            return Ok(pattern);
        }
        let meant = Some(nearest_repositories(text)).filter(|meant| is_possible(meant));
        Err(PatternError::MatchesNothing { pattern: text.to_owned(), names: REPOSITORIES, meant })
    }

    /// Parses a pattern for tags. Refuses a pattern that no valid tag matches.
    pub fn parse_tags(text: &str) -> Result<Self, PatternError> {
        let pattern = Self::compile(text)?;
        let is_possible = |text: &str| can_match(text, |name| Tag::parse(name).is_ok());
        if is_possible(text) {
            return Ok(pattern);
        }
        let meant = Some(text.trim_matches('/').to_owned()).filter(|meant| is_possible(meant));
        Err(PatternError::MatchesNothing { pattern: text.to_owned(), names: TAGS, meant })
    }

    fn compile(text: &str) -> Result<Self, PatternError> {
        if text.is_empty() || text.len() > PATTERN_BYTES_MAX {
            return Err(PatternError::Length(text.len()));
        }
        if let Some(found) = text.chars().find(|c| !c.is_ascii_alphanumeric() && !"._-/*".contains(*c)) {
            return Err(PatternError::Character { pattern: text.to_owned(), found });
        }
        if text.contains("***") {
            return Err(PatternError::Stars(text.to_owned()));
        }
        let mut tokens = Vec::with_capacity(text.len());
        let mut rest = text;
        while let Some(byte) = rest.bytes().next() {
            let (token, length) = match byte {
                b'*' if rest.starts_with("**") => (Token::Anything, 2),
                b'*' => (Token::Component, 1),
                other => (Token::Byte(other), 1),
            };
            tokens.push(token);
            rest = &rest[length..];
        }
        Ok(Self { text: text.into(), tokens: tokens.into() })
    }

    /// The pattern as text.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The part before the first star. All matching names begin with it.
    pub fn literal_prefix(&self) -> &str {
        self.text.split('*').next().unwrap_or_default()
    }

    /// Whether the whole `name` matches. The number of steps is at most the length of the pattern times the length of
    /// the name.
    pub fn matches(&self, name: &str) -> bool {
        let prefix = self.literal_prefix();
        let Some(rest) = name.strip_prefix(prefix) else { return false };
        // Skip the tokens of the prefix, which has one token per byte.
        match &self.tokens[prefix.len()..] {
            [] => rest.is_empty(),
            [Token::Anything] => true,
            tokens => matches_tokens(tokens, rest.as_bytes()),
        }
    }
}

/// Whether any valid name matches. It is enough to try two names: one with a letter in place of each star, and one with
/// the stars removed.
fn can_match(pattern: &str, is_name: impl Fn(&str) -> bool) -> bool {
    ["a", ""].iter().any(|star| is_name(&pattern.replace("**", star).replace('*', star)))
}

/// Suggests a corrected pattern for mistakes such as `Team/**`, `/team/**`, `team//app` or `team/`.
fn nearest_repositories(pattern: &str) -> String {
    let lower = pattern.to_ascii_lowercase();
    let mut components: Vec<&str> = lower.split('/').filter(|component| !component.is_empty()).collect();
    if pattern.ends_with('/') && components.last() != Some(&"**") {
        components.push("**");
    }
    components.join("/")
}

/// Tracks all partial matches at once: `reached[i]` means that the first `i` tokens match the input so far.
fn matches_tokens(tokens: &[Token], name: &[u8]) -> bool {
    let mut reached = vec![false; tokens.len() + 1];
    reached[0] = true;
    skip_stars(tokens, &mut reached);
    for byte in name {
        let mut next = vec![false; tokens.len() + 1];
        for (position, token) in tokens.iter().enumerate().filter(|(position, _)| reached[*position]) {
            match token {
                Token::Byte(expected) if expected == byte => next[position + 1] = true,
                Token::Component if *byte != b'/' => next[position] = true,
                Token::Anything => next[position] = true,
                Token::Byte(_) | Token::Component => {}
            }
        }
        reached = next;
        skip_stars(tokens, &mut reached);
    }
    reached[tokens.len()]
}

/// Also marks the position after each reached star, because a star may match nothing.
fn skip_stars(tokens: &[Token], reached: &mut [bool]) {
    for (position, token) in tokens.iter().enumerate() {
        if reached[position] && !matches!(token, Token::Byte(_)) {
            reached[position + 1] = true;
        }
    }
}

impl TryFrom<String> for Pattern {
    type Error = PatternError;

    fn try_from(text: String) -> Result<Self, PatternError> {
        Self::parse(&text)
    }
}

impl From<Pattern> for String {
    fn from(pattern: Pattern) -> Self {
        pattern.text.into()
    }
}

impl std::str::FromStr for Pattern {
    type Err = PatternError;

    fn from_str(text: &str) -> Result<Self, PatternError> {
        Self::parse(text)
    }
}

impl std::fmt::Display for Pattern {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn check(pattern: &str, matching: &[&str], others: &[&str]) {
        let pattern = Pattern::parse(pattern).unwrap();
        for name in matching {
            assert!(pattern.matches(name), "{pattern} should match {name}");
        }
        for name in others {
            assert!(!pattern.matches(name), "{pattern} should not match {name}");
        }
    }

    #[test]
    fn a_star_stays_in_its_component_and_two_stars_cross() {
        check("team/app", &["team/app"], &["team/app2", "team", "x/team/app", "team/app/x"]);
        check("team/*", &["team/a", "team/a-b"], &["team", "team/a/b", "teams/a"]);
        check("team/**", &["team/a", "team/a/b"], &["team", "teams/a"]);
        check("**", &["a", "a/b/c"], &[]);
        check("*", &["a"], &["a/b"]);
        check("**/app", &["a/app", "a/b/app"], &["app", "a/app2"]);
        check("*/app", &["a/app"], &["a/b/app"]);
        check("v*.*", &["v1.2", "v1.2.3", "v."], &["v1", "1.2"]);
        check("a*b*c", &["abc", "aXbYc", "abbc"], &["ab", "a/bc", "abcd"]);
        check("a**c*e", &["ace", "a/x/ce", "ac/cde"], &["ac/e/x"]);
    }

    #[test]
    fn what_can_never_match_is_refused() {
        for text in ["", "a b", "a***", "ä", "a:b", &"a".repeat(256)] {
            assert!(Pattern::parse(text).is_err() && Pattern::parse_tags(text).is_err(), "{text:?}");
        }
        assert_eq!(Pattern::parse("a***b").unwrap_err(), PatternError::Stars("a***b".into()));
    }

    #[test]
    fn a_pattern_that_matches_no_repository_names_the_one_that_was_meant() {
        for (text, expected) in [
            ("Team/**", Some("team/**")),
            ("/team/**", Some("team/**")),
            ("team/**/", Some("team/**")),
            ("team/", Some("team/**")),
            ("team//app", Some("team/app")),
            ("/", Some("**")),
            ("team/*/", Some("team/*/**")),
            ("team/-*", None),
            ("team./app", None),
            ("a___*", None),
        ] {
            let PatternError::MatchesNothing { meant, .. } = Pattern::parse(text).unwrap_err() else {
                panic!("{text}")
            };
            assert_eq!(meant.as_deref(), expected, "{text}");
        }
        let message = Pattern::parse("Team/**").unwrap_err().to_string();
        assert!(message.ends_with("did you mean \"team/**\"?") && !message.contains('\n'), "{message}");
        for text in ["*-app", "a.*", "**/app", "*/*", "a__*", "*_*", &format!("{}*", "a".repeat(254))] {
            assert_eq!(Pattern::parse(text).unwrap().as_str(), text);
        }
    }

    #[test]
    fn tags_may_have_capitals_and_no_slash() {
        for text in ["V*", "*", "**", "v1.*-RC", "_x", "*.x", &format!("{}*", "a".repeat(128))] {
            assert_eq!(Pattern::parse_tags(text).unwrap().as_str(), text);
        }
        for text in ["a/b", "-*", ".x", &"a".repeat(129)] {
            assert!(Pattern::parse_tags(text).is_err(), "{text}");
        }
        let message = Pattern::parse_tags("v*/").unwrap_err().to_string();
        assert!(message.ends_with("did you mean \"v*\"?"), "{message}");
    }

    #[test]
    fn the_literal_prefix_ends_at_the_first_star() {
        let prefix = |text: &str| Pattern::parse(text).unwrap().literal_prefix().to_owned();
        assert_eq!(prefix("team/**"), "team/");
        assert_eq!(prefix("team/app"), "team/app");
        assert_eq!(prefix("**"), "");
    }

    /// A simple recursive matcher as a reference.
    fn reference(pattern: &[u8], name: &[u8]) -> bool {
        if let Some(rest) = pattern.strip_prefix(b"**") {
            return (0..=name.len()).any(|taken| reference(rest, &name[taken..]));
        }
        match pattern.split_first() {
            None => name.is_empty(),
            Some((b'*', rest)) => (0..=name.len())
                .take_while(|taken| !name[..*taken].contains(&b'/'))
                .any(|taken| reference(rest, &name[taken..])),
            Some((byte, rest)) => name.first() == Some(byte) && reference(rest, &name[1..]),
        }
    }

    proptest! {
        #[test]
        fn matching_agrees_with_the_recursive_definition(pattern in "[ab/]{0,3}(\\*{1,2}[ab/]{0,2}){0,3}", name in "[ab/]{0,8}") {
            prop_assume!(!pattern.is_empty() && !pattern.contains("***"));
            let compiled = Pattern::compile(&pattern).unwrap();
            prop_assert_eq!(compiled.matches(&name), reference(pattern.as_bytes(), name.as_bytes()));
        }

        #[test]
        fn a_pattern_that_matches_a_name_is_accepted(pattern in "[aB./_-]{0,3}(\\*{1,2}[aB./_-]{0,2}){0,3}", name in "[a._/-]{1,8}") {
            prop_assume!(!pattern.is_empty() && !pattern.contains("***"));
            let matches = Pattern::compile(&pattern).unwrap().matches(&name);
            prop_assert!(!matches || RepositoryName::parse(&name).is_err() || Pattern::parse(&pattern).is_ok());
            prop_assert!(!matches || Tag::parse(&name).is_err() || Pattern::parse_tags(&pattern).is_ok());
        }
    }
}
