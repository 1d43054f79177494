//! Paths in the settings of the registry: the command line puts the files' contents in their place, and a node refuses
//! them.

use std::path::Path;

use dockless_runtime::Disk;
use toml::Value;

use super::keys::SharedKey;
use super::{Document, invalid};
use crate::secret::{REDACTED, read_text};
use crate::{ConfigError, FileOrText, read_key_file};

impl Document {
    /// Replaces the paths of keys, certificates and secrets by the contents of their files.
    ///
    /// # Errors
    /// A file cannot be read, or a path remains that only a node's own file can have.
    pub fn read_files(&mut self, disk: &dyn Disk) -> Result<(), ConfigError> {
        for (key, entry) in self.entries_mut() {
            let Some(table) = entry.value.as_table_mut() else { continue };
            for field in key.secrets {
                let Some(Value::String(path)) = table.remove(&format!("{field}_file")) else { continue };
                let secret = read_text(disk, Path::new(&path))?;
                let secret = secret.trim_end_matches(['\r', '\n']);
                if secret.is_empty() {
                    return Err(invalid(format!("`{path}` is empty; write the secret into it")));
                }
                if table.insert((*field).to_owned(), secret.into()).is_some() {
                    let name = key.name;
                    return Err(invalid(format!(
                        "`{field}` and `{field}_file` of `{name}` are both set; one is enough"
                    )));
                }
            }
            for field in key.files {
                for path in paths(key, field, &mut entry.value) {
                    let content = read_key_file(disk, Path::new(path.as_str()));
                    let content =
                        content.map_err(|error| invalid(format!("`{field}` of `{}`: {error}", key.name)))?;
                    *path = FileOrText::value_of(&content);
                }
            }
            refuse_paths(key, &entry.value)?;
        }
        Ok(())
    }
}

/// Refuses an entry that would make the node read a file, or run a program.
pub(super) fn refuse_paths(key: &SharedKey, entry: &Value) -> Result<(), ConfigError> {
    let name = key.name;
    if let Some(field) = key.local.iter().find(|field| entry.get(**field).is_some()) {
        return Err(invalid(format!(
            "`{field}` of `{name}` is a path on one machine, not a setting of the registry; keep this entry in the \
             configuration file of each node"
        )));
    }
    if let Some(field) =
        key.secrets.iter().find(|field| entry.get(format!("{field}_file").as_str()).is_some())
    {
        return Err(invalid(format!(
            "`{field}_file` of `{name}` is a path; set `{field}`, or let `dockless settings apply` read the file"
        )));
    }
    let mut entry = entry.clone();
    match key.files.iter().find(|field| !paths(key, field, &mut entry).is_empty()) {
        None => Ok(()),
        Some(field) => Err(invalid(format!(
            "`{field}` of `{name}` is a path; write the text of the file, or let `dockless settings apply` read it"
        ))),
    }
}

/// Makes an entry equal to that of a machine that has the same files in other places.
pub(super) fn replace_paths_for_comparison(key: &SharedKey, entry: &mut Value, disk: &dyn Disk) {
    key.hide_secrets(entry);
    for field in key.files {
        for path in paths(key, field, entry) {
            // A pipe was read already, and would block.
            if disk.stat(Path::new(path.as_str())).is_ok_and(|stat| stat.size > 0)
                && let Ok(content) = read_key_file(disk, Path::new(path.as_str()))
            {
                *path = FileOrText::value_of(&content);
            }
        }
    }
    let Some(table) = entry.as_table_mut() else { return };
    for field in key.secrets {
        if table.remove(&format!("{field}_file")).is_some() {
            table.insert((*field).to_owned(), REDACTED.into());
        }
    }
    for field in key.local {
        if let Some(path) = table.get_mut(*field) {
            *path = true.into();
        }
    }
}

/// The values of a field that are paths.
fn paths<'a>(key: &SharedKey, field: &str, entry: &'a mut Value) -> Vec<&'a mut String> {
    let values = match entry.get_mut(field) {
        Some(Value::Array(values)) => values.iter_mut().collect(),
        value => Vec::from_iter(value),
    };
    let is_path =
        |text: &str| !(FileOrText::is_content(text) || (text == REDACTED && key.secrets.contains(&field)));
    let texts = values
        .into_iter()
        .filter_map(|value| if let Value::String(text) = value { Some(text) } else { None });
    texts.filter(|text| is_path(text)).collect()
}
