//! Reads YAML as a list of dotted paths with their texts. Types are left to the keys.

use crate::yaml::{Documents, Node, Value, YamlError};

/// The most values. The example of all keys has 200.
const LEAVES_MAX: usize = 10_000;

/// The longest path. Each leaf has a copy of the keys above it.
const PATH_BYTES_MAX: usize = 1_024;

/// A path in lower case, such as `notifications.endpoints.0.url`, and its text; `None` for null or an empty collection.
pub(super) type Leaf = (String, Option<String>);

#[derive(Debug, thiserror::Error)]
pub(super) enum LeavesError {
    #[error(transparent)]
    Yaml(#[from] YamlError),
    #[error("it has more than {LEAVES_MAX} values, or a key with more than {PATH_BYTES_MAX} bytes")]
    TooLarge,
}

/// The leaves of the first document, with their paths below `path`.
pub(super) fn leaves(text: &str, path: &str) -> Result<Vec<Leaf>, LeavesError> {
    let root = Documents::new(text).read()?.unwrap_or(Node { line: 1, value: Value::Null });
    let mut leaves = Vec::new();
    flatten(&root, path, &mut leaves)?;
    Ok(leaves)
}

fn flatten(node: &Node, path: &str, leaves: &mut Vec<Leaf>) -> Result<(), LeavesError> {
    if leaves.len() == LEAVES_MAX || path.len() > PATH_BYTES_MAX {
        return Err(LeavesError::TooLarge);
    }
    let below = |key: String| if path.is_empty() { key } else { format!("{path}.{key}") };
    match &node.value {
        Value::Sequence(items) if !items.is_empty() => {
            for (position, item) in items.iter().enumerate() {
                flatten(item, &below(position.to_string()), leaves)?;
            }
        }
        Value::Mapping(entries) if !entries.is_empty() => {
            for (key, inner) in entries.iter() {
                flatten(inner, &below(key.to_lowercase()), leaves)?;
            }
        }
        _ => leaves.push((path.to_owned(), node.text().map(str::to_owned))),
    }
    Ok(())
}
