//! Entry points for fuzzing: one total function for each reader of foreign bytes, with its invariants inside.
//!
//! The unit test replays the committed corpus and mutations of it; a fuzzer can be linked to the same list.

use serde::Deserialize;
use serde_json::Value;

use super::htpasswd::Htpasswd;
use super::merge::{Stamp, Table, is_shared};
use super::pattern::{PATTERN_BYTES_MAX, Pattern};
use super::scope::{SCOPES_MAX, Scope};
use super::token::{KEY_BYTES, Signer};

/// A function that takes any bytes and panics only when an invariant of ours is broken.
pub type Target = fn(&[u8]);

/// All targets with the names of their corpus folders.
pub const TARGETS: [(&str, Target); 5] =
    [("htpasswd", htpasswd), ("token", token), ("scope", scope), ("pattern", pattern), ("records", records)];

/// The key of the tokens in the corpus.
const KEY: [u8; KEY_BYTES] = [7; KEY_BYTES];

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap_or_default()
}

/// All hashes that are read can be compared, and errors contain no hash.
pub fn htpasswd(bytes: &[u8]) {
    match Htpasswd::parse(bytes) {
        Ok(file) => {
            let (decoy, known) =
                file.hash_or_decoy("nobody of this name, for it is too long to be one".repeat(9).as_str());
            assert!(!known && decoy.parse::<bcrypt::HashParts>().is_ok());
            let lines = text(bytes).lines().filter_map(|line| line.split_once(':'));
            for (user, _) in lines.filter(|(user, _)| file.hash(user).is_some()) {
                let (hash, known) = file.hash_or_decoy(user);
                assert!(known && hash.parse::<bcrypt::HashParts>().is_ok());
            }
        }
        Err(error) => assert!(!error.to_string().contains("$2y$"), "{error}"),
    }
}

/// An accepted token is one that this key signs, byte for byte except for the order of its claims.
pub fn token(bytes: &[u8]) {
    let signer = Signer::new(&KEY);
    if let Ok(claims) = signer.verify(text(bytes)) {
        let again = signer.sign(&claims).expect("what was read is short enough to be written");
        assert_eq!(signer.verify(&again), Ok(claims));
    }
    // A valid signature, so that the claims are parsed.
    let _ = signer.verify(&signer.sign_bytes(bytes));
}

/// Scopes keep their meaning when they are written.
pub fn scope(bytes: &[u8]) {
    if let Ok(scopes) = Scope::parse_all([text(bytes)]) {
        assert!(scopes.len() <= SCOPES_MAX);
        for scope in scopes {
            assert_eq!(Scope::parse(&scope.to_string()), Ok(Some(scope)));
        }
    }
}

/// The first line is the pattern, the second a name. A pattern is written as it was read.
pub fn pattern(bytes: &[u8]) {
    let (first, name) = text(bytes).split_once('\n').unwrap_or((text(bytes), ""));
    if let Ok(pattern) = Pattern::parse(first) {
        assert!(pattern.as_str() == first && first.len() <= PATTERN_BYTES_MAX);
        assert!(!pattern.matches(name) || name.starts_with(pattern.literal_prefix()));
        assert!(first.contains('*') || pattern.matches(first));
    }
}

/// What happens to the records of two members.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Step {
    /// A member writes a row, or deletes it with `null`.
    Write(usize, String, Value),
    Exchange,
    /// The second member gets a record of the first, with another value in place of the one with this number.
    Damage(String, usize, Value),
}

/// The input is a list of [`Step`]s. Members that have exchanged their records have the same rows, and even a damaged record
/// leaves no account that cannot be changed.
pub fn records(bytes: &[u8]) {
    let Ok(steps) = serde_json::from_slice::<Vec<Step>>(bytes) else { return };
    let is_damaged = steps.iter().any(|step| matches!(step, Step::Damage(..)));
    let mut tables = [Table::default(), Table::default()];
    for (time_ms, step) in (1..).zip(steps.into_iter().chain([Step::Exchange])) {
        match step {
            Step::Write(member, key, row) if is_shared(&key) => {
                let writer = member % 2;
                let text = (!row.is_null()).then(|| row.to_string());
                let _unreadable =
                    tables[writer].write(&[(key, text)], Stamp { time_ms, writer: writer as u64 });
            }
            Step::Write(..) => {}
            Step::Exchange => {
                for (table, other) in tables.clone().iter().rev().zip(&mut tables) {
                    table.differing(&[], "").for_each(|(key, record)| other.merge(key, record));
                }
            }
            Step::Damage(key, mut number, value) => {
                let mut record = serde_json::json!(tables[0].record(&key));
                replace_value(&mut record, &mut number, &value);
                serde_json::from_value(record).iter().for_each(|record| tables[1].merge(&key, record));
            }
        }
    }
    let rows = |table: &Table| -> Vec<_> {
        let rows = table.keys("").flat_map(|key| table.rows(key));
        rows.filter(|(key, text)| is_shared(key) && text.is_some()).collect()
    };
    let [first, second] = tables.each_ref().map(rows);
    // Names that no account can have are refused before they reach a table.
    let is_complete = tables[0].keys("").eq(tables[1].keys(""));
    assert!(is_damaged || !is_complete || first == second);
    tables[1].write(&second, Stamp { time_ms: 0, writer: 1 }).expect("derived rows are readable");
}

/// Replaces the value that has `number` others before it.
fn replace_value(document: &mut Value, number: &mut usize, new: &Value) {
    *number = number.wrapping_sub(1);
    match document {
        _ if *number == usize::MAX => *document = new.clone(),
        Value::Array(values) => values.iter_mut().for_each(|value| replace_value(value, number, new)),
        Value::Object(values) => values.values_mut().for_each(|value| replace_value(value, number, new)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_target_survives_its_corpus_and_mutations_of_it() {
        dockless_corpus::replay(env!("CARGO_MANIFEST_DIR"), &super::TARGETS, dockless_corpus::TEXT);
    }
}
