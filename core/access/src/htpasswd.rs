//! The password file: lines `user:hash` with bcrypt hashes, as written by `htpasswd -B`.

use std::collections::{HashMap, HashSet};

use dockless_runtime::{NotText, decode_text};

use super::policy::{ANONYMOUS, AUTHENTICATED};

/// The largest password file: about 12,000 lines of 80 bytes.
pub(super) const FILE_BYTES_MAX: usize = 1 << 20;

/// The longest user name in bytes, as in the tools that write such files.
pub(super) const USER_BYTES_MAX: usize = 255;

/// The highest accepted bcrypt cost. Cost 16 takes about four seconds of CPU time per login, and each step doubles
/// that.
pub(super) const COST_MAX: u32 = 16;

/// The lowest bcrypt cost.
const COST_MIN: u32 = 4;

/// The length of a bcrypt hash.
const HASH_BYTES: usize = 60;

const BCRYPT_PREFIXES: [&str; 3] = ["$2a$", "$2b$", "$2y$"];

/// The default bcrypt cost, which takes about 50 ms of CPU time. `htpasswd -B` uses 5, and current bcrypt tools use 10
/// to 12.
const COST_USUAL: u32 = 10;

/// The cost of new hashes, and of checking an unknown user if the file is empty.
///
/// Nodes in a simulation test use the lowest cost. They have no secrets, and would otherwise spend an eighth of their
/// time on hashes.
pub(crate) fn usual_cost() -> u32 {
    if dockless_runtime::simulation::ambient::current().is_some() { COST_MIN } else { COST_USUAL }
}

/// The users of a password file and their hashes.
#[derive(Clone, PartialEq, Eq)]
pub struct Htpasswd {
    hashes: HashMap<Box<str>, Box<str>>,
    /// The hash against which unknown users are checked, so that the timing does not reveal which users exist.
    decoy: Box<str>,
}

/// Why a password file is invalid. Messages name the line and never contain a hash.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HtpasswdError {
    /// The file is larger than 1 MiB.
    #[error("the password file has {0} bytes, at most {FILE_BYTES_MAX} are possible")]
    TooLarge(usize),
    /// The file is neither UTF-8 nor UTF-16 with a byte-order mark.
    #[error("line {line} of the password file is not UTF-8 text; save the file as UTF-8")]
    NotText {
        /// Counted from 1.
        line: usize,
    },
    /// No colon, an empty name, or a name that cannot be sent.
    #[error("line {line} of the password file: {reason}")]
    Line {
        /// Counted from 1.
        line: usize,
        reason: &'static str,
    },
    /// A hash of another kind than bcrypt.
    #[error(
        "line {line} of the password file: the password of {user:?} is {kind}; only bcrypt is accepted. \
         Write the line again with: htpasswd -B FILE {user}"
    )]
    HashKind {
        /// Counted from 1.
        line: usize,
        user: String,
        /// The detected kind.
        kind: &'static str,
    },
    /// A bcrypt hash that is truncated, mistyped or too expensive.
    #[error("line {line} of the password file: the bcrypt hash of {user:?} {reason}")]
    Hash {
        /// Counted from 1.
        line: usize,
        user: String,
        reason: String,
    },
}

impl Htpasswd {
    /// Parses a password file, in any encoding and with any line endings that editors write.
    ///
    /// Empty lines and comments (`#`) are skipped. Blanks around fields and a third field are ignored, as in Apache and
    /// nginx. If a user has several lines, the last one counts, as in CNCF distribution. A single invalid line makes
    /// the file invalid, so that a typing error is noticed.
    pub fn parse(bytes: &[u8]) -> Result<Self, HtpasswdError> {
        match Self::parse_valid_lines(bytes) {
            (file, None) => Ok(file),
            (_, Some(error)) => Err(error),
        }
    }

    /// Like `parse`, but skips invalid lines. Returns the users whose last line is valid, and the first error.
    pub(crate) fn parse_valid_lines(bytes: &[u8]) -> (Self, Option<HtpasswdError>) {
        if bytes.len() > FILE_BYTES_MAX {
            return (Self::empty(), Some(HtpasswdError::TooLarge(bytes.len())));
        }
        let text = match decode_text(bytes) {
            Ok(text) => text.replace("\r\n", "\n"),
            Err(NotText { line }) => return (Self::empty(), Some(HtpasswdError::NotText { line })),
        };
        let lines: Vec<&str> = text.split(['\n', '\r']).map(str::trim).collect();
        let mut hashes = HashMap::new();
        let mut seen = HashSet::new();
        let mut cost_highest = None;
        let mut first_error = None;
        // Go backwards, so that a user's last line counts, and `first_error` ends up with the earliest error.
        for (index, text) in lines.into_iter().enumerate().rev() {
            let name = text.split(':').next().unwrap_or_default().trim();
            if text.is_empty() || text.starts_with('#') || !seen.insert(name) {
                continue;
            }
            let checked = split_line(index + 1, text)
                .and_then(|(user, hash)| Ok((check_hash(index + 1, user, &hash)?, hash)));
            match checked {
                Ok((cost, hash)) => {
                    cost_highest = cost_highest.max(Some(cost));
                    hashes.insert(name.into(), hash.into());
                }
                Err(error) => first_error = Some(error),
            }
        }
        (Self { hashes, decoy: decoy(cost_highest.unwrap_or_else(usual_cost)) }, first_error)
    }

    /// A file without users.
    pub(crate) fn empty() -> Self {
        Self { hashes: HashMap::new(), decoy: decoy(usual_cost()) }
    }

    /// The hash of a user and `true`, or a decoy hash and `false` for an unknown user. No password matches the decoy,
    /// and checking it costs as much as the most expensive hash in the file.
    pub fn hash_or_decoy(&self, user: &str) -> (&str, bool) {
        match self.hashes.get(user) {
            Some(hash) => (hash, true),
            None => (&self.decoy, false),
        }
    }

    /// The hash of a user.
    pub fn hash(&self, user: &str) -> Option<&str> {
        self.hashes.get(user).map(AsRef::as_ref)
    }

    /// The names of all users.
    pub(crate) fn users(&self) -> impl Iterator<Item = &str> {
        self.hashes.keys().map(AsRef::as_ref)
    }

    /// The number of users.
    pub fn len(&self) -> usize {
        self.hashes.len()
    }

    /// Whether the file has no users.
    pub fn is_empty(&self) -> bool {
        self.hashes.is_empty()
    }
}

impl std::fmt::Debug for Htpasswd {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Htpasswd").field("users", &self.hashes.len()).finish_non_exhaustive()
    }
}

fn split_line(line: usize, text: &str) -> Result<(&str, String), HtpasswdError> {
    let error = |reason| HtpasswdError::Line { line, reason };
    let mut fields = text.split(':').map(str::trim);
    let user = fields.next().unwrap_or_default();
    let hash = fields.next().ok_or_else(|| error("no ':' between user and hash"))?;
    if user.is_empty() || user.len() > USER_BYTES_MAX {
        return Err(error("a user name has 1 to 255 bytes"));
    }
    if user.chars().any(char::is_control) {
        return Err(error("a user name has no control character"));
    }
    // Refuse a hash in the name here, because later error messages quote the name and must not show a hash.
    if BCRYPT_PREFIXES.iter().any(|prefix| user.contains(prefix)) {
        return Err(error("the user name contains a hash: write USER:HASH"));
    }
    if user == ANONYMOUS || user == AUTHENTICATED {
        return Err(error("the names 'anonymous' and '*' have a meaning in access rules: choose another"));
    }
    // Hashes copied from a compose file have `$$` instead of `$`.
    Ok((user, hash.replace("$$", "$")))
}

/// Checks the format of a hash and returns its cost.
fn check_hash(line: usize, user: &str, hash: &str) -> Result<u32, HtpasswdError> {
    let is_bcrypt = BCRYPT_PREFIXES.iter().any(|prefix| hash.starts_with(prefix));
    if !is_bcrypt {
        return Err(HtpasswdError::HashKind { line, user: user.to_owned(), kind: hash_kind(hash) });
    }
    let error = |reason: String| HtpasswdError::Hash { line, user: user.to_owned(), reason };
    if hash.len() != HASH_BYTES {
        return Err(error(format!("is damaged: it has {} characters instead of {HASH_BYTES}", hash.len())));
    }
    let parts: bcrypt::HashParts = hash.parse().map_err(|cause| error(format!("is damaged: {cause}")))?;
    let cost = parts.get_cost();
    if !(COST_MIN..=COST_MAX).contains(&cost) {
        return Err(error(format!("has cost {cost}; {COST_MIN} to {COST_MAX} are possible")));
    }
    Ok(cost)
}

/// The name of another kind of hash, for the message.
fn hash_kind(hash: &str) -> &'static str {
    let kinds = [
        ("$apr1$", "an MD5 hash (apr1)"),
        ("$1$", "an MD5 hash (crypt)"),
        ("$5$", "a SHA-256 crypt hash"),
        ("$6$", "a SHA-512 crypt hash"),
        ("$2x$", "a bcrypt hash of the faulty kind 2x"),
        ("$7$", "an scrypt hash"),
        ("$argon2", "an Argon2 hash"),
        ("$pbkdf2", "a PBKDF2 hash"),
        ("$y$", "a yescrypt hash"),
        ("{SHA}", "an unsalted SHA-1 hash"),
        ("{SSHA", "a salted SHA hash"),
    ];
    let found = kinds.iter().find(|(prefix, _)| hash.starts_with(prefix));
    match (found, hash) {
        (Some((_, kind)), _) => kind,
        (None, "") => "empty",
        (None, _) => "plain text, DES crypt or of an unknown kind",
    }
}

/// A well-formed hash with this cost. No password matches it: its digest is all zero bits.
fn decoy(cost: u32) -> Box<str> {
    format!("$2y${cost:02}${}{}", ".".repeat(22), ".".repeat(31)).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// "secret" by three tools' prefixes, cost 4.
    fn hash_of(password: &str, version: bcrypt::Version) -> String {
        bcrypt::hash_with_salt(password, 4, [7; 16]).unwrap().format_for_version(version)
    }

    #[test]
    fn users_comments_and_line_ends() {
        let hash = hash_of("secret", bcrypt::Version::TwoY);
        let text = format!("\u{feff}# users\r\n\r\nalice:{hash}\r\n  \nbob.b@example:{hash}  ");
        let file = Htpasswd::parse(text.as_bytes()).unwrap();
        assert_eq!(file.len(), 2);
        assert_eq!(file.hash("alice"), Some(hash.as_str()));
        assert_eq!(file.hash("bob.b@example"), Some(hash.as_str()));
        assert_eq!(file.hash("carol"), None);
        assert!(Htpasswd::parse(b"").unwrap().is_empty());
    }

    #[test]
    fn a_file_is_read_however_an_editor_saved_it() {
        let hash = hash_of("secret", bcrypt::Version::TwoY);
        let lines = format!("alice:{hash}\nbjörn:{hash}\n");
        let utf16 = |unit: fn(u16) -> [u8; 2]| {
            format!("\u{feff}{}", lines.replace('\n', "\r\n"))
                .encode_utf16()
                .flat_map(unit)
                .collect::<Vec<_>>()
        };
        for (what, bytes) in [
            ("UTF-8", lines.clone().into_bytes()),
            ("UTF-8 with a byte-order mark", format!("\u{feff}{lines}").into_bytes()),
            ("UTF-16, little end first", utf16(u16::to_le_bytes)),
            ("UTF-16, big end first", utf16(u16::to_be_bytes)),
            ("CRLF", lines.replace('\n', "\r\n").into_bytes()),
            ("CR", lines.replace('\n', "\r").into_bytes()),
            ("no line end at the end", lines.trim_end().as_bytes().to_vec()),
            ("blanks around the fields", lines.replace(':', " : ").replace('\n', " \t\n  ").into_bytes()),
            ("a third field", lines.replace('\n', ":a comment: more\n").into_bytes()),
            ("doubled dollar signs", lines.replace('$', "$$").into_bytes()),
        ] {
            let file = Htpasswd::parse(&bytes).unwrap_or_else(|error| panic!("{what}: {error}"));
            assert_eq!(
                (file.len(), file.hash("alice"), file.hash("björn")),
                (2, Some(&*hash), Some(&*hash)),
                "{what}"
            );
        }
    }

    #[test]
    fn the_last_line_of_a_user_counts() {
        let [old, new] = ["old", "new"].map(|password| hash_of(password, bcrypt::Version::TwoY));
        let file = Htpasswd::parse(format!("a:{old}\nb:plain\na:{new}\nb:{new}").as_bytes()).unwrap();
        assert_eq!((file.hash("a"), file.hash("b")), (Some(&*new), Some(&*new)));
        let (file, error) = Htpasswd::parse_valid_lines(format!("a:{old}\nb:{old}\na:plain").as_bytes());
        assert_eq!((file.hash("a"), file.hash("b")), (None, Some(&*old)));
        assert!(matches!(error, Some(HtpasswdError::HashKind { line: 3, .. })));
    }

    #[test]
    fn every_bcrypt_kind_verifies() {
        for version in [bcrypt::Version::TwoA, bcrypt::Version::TwoB, bcrypt::Version::TwoY] {
            let text = format!("alice:{}", hash_of("secret", version));
            let file = Htpasswd::parse(text.as_bytes()).unwrap();
            let (hash, known) = file.hash_or_decoy("alice");
            assert!(known && bcrypt::verify("secret", hash).unwrap());
            assert!(!bcrypt::verify("Secret", hash).unwrap());
        }
    }

    #[test]
    fn an_unknown_user_costs_a_comparison_that_fails() {
        let file = Htpasswd::parse(format!("a:{}", hash_of("x", bcrypt::Version::TwoY)).as_bytes()).unwrap();
        let (hash, known) = file.hash_or_decoy("nobody");
        assert!(!known);
        assert_eq!(hash.parse::<bcrypt::HashParts>().unwrap().get_cost(), 4);
        assert!(!bcrypt::verify("x", hash).unwrap());
        let (usual, _) = Htpasswd::parse(b"").map(|file| (file.decoy, ())).unwrap();
        assert_eq!(usual.parse::<bcrypt::HashParts>().unwrap().get_cost(), COST_USUAL);
    }

    fn check_refused(text: &str, expected: &str) {
        let message = Htpasswd::parse(text.as_bytes()).unwrap_err().to_string();
        assert!(message.contains(expected), "{text:?} said {message:?}");
    }

    #[test]
    fn a_refusal_names_the_line_the_user_and_the_kind() {
        let good = hash_of("secret", bcrypt::Version::TwoY);
        check_refused("\n# c\nalice:$apr1$x$y", "line 3");
        check_refused("alice:$apr1$x$y", "\"alice\" is an MD5 hash (apr1)");
        check_refused("alice:$apr1$x$y", "htpasswd -B FILE alice");
        check_refused("alice:{SHA}aaaa", "SHA-1");
        check_refused("alice:$6$salt$hash", "SHA-512");
        check_refused("alice:hunter2", "plain text");
        check_refused("alice:", "is empty");
        check_refused("alice", "line 1");
        check_refused(":x", "1 to 255");
        check_refused(&format!("anonymous:{good}"), "have a meaning");
        check_refused(&format!("*:{good}"), "have a meaning");
        check_refused(&format!("a\u{1}b:{good}"), "no control character");
        check_refused("alice:$2y$10$tooshort", "is damaged: it has 15 characters instead of 60");
        check_refused(&format!("\"alice:{good}\""), "is damaged: it has 61 characters instead of 60");
        check_refused(&format!("a:{}!", &good[..59]), "is damaged");
        check_refused(&format!("a:{good}\nb:plain\na:plain"), "line 2");
        check_refused(&good.replacen("$04$", "$31$", 1).replacen("$2y", "a:$2y", 1), "has cost 31");
    }

    #[test]
    fn no_message_shows_the_hash() {
        let message = Htpasswd::parse(b"alice:hunter2secret").unwrap_err().to_string();
        assert!(!message.contains("hunter2"));
        let cut = Htpasswd::parse(b"alice:$2y$10$abcdefghijk").unwrap_err().to_string();
        assert!(!cut.contains("abcdefghijk"));
    }

    #[test]
    fn a_file_that_is_too_large_or_no_text_is_refused() {
        assert_eq!(
            Htpasswd::parse(&vec![b'#'; FILE_BYTES_MAX + 1]).unwrap_err(),
            HtpasswdError::TooLarge(FILE_BYTES_MAX + 1)
        );
        let latin1 = b"# a\nbj\xf6rn:x";
        let utf16_without_mark: Vec<u8> = "alice:x\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for (bytes, line) in [(latin1.as_slice(), 2), (&utf16_without_mark, 1), (b"\xff\xfea", 1)] {
            assert_eq!(Htpasswd::parse(bytes).unwrap_err(), HtpasswdError::NotText { line });
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_answered_without_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = Htpasswd::parse(&bytes);
        }

        #[test]
        fn lines_that_look_right_are_answered_without_panic(user in "\\PC{0,8}", hash in "\\$2[aby]\\$[0-9]{2}\\$\\PC{0,60}") {
            let _ = Htpasswd::parse(format!("{user}:{hash}").as_bytes());
        }
    }
}
