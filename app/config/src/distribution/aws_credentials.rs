//! The file in which distribution looks for an access key if its configuration and its variables have none.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use dockless_runtime::Disk;

use crate::ConfigError;
use crate::secret::read_text;

/// The keys of a profile that are understood, without `aws_` in front. `storage.s3` has the same names.
const KEYS: [&str; 3] = ["access_key_id", "secret_access_key", "session_token"];

/// The keys with which a profile gets its access key elsewhere.
const INDIRECT: [&str; 4] = ["role_arn", "credential_process", "sso_session", "sso_start_url"];

/// Keys of `storage.s3` with their values.
type Login = Vec<(&'static str, String)>;

/// The login of the profile in use; `None` if the file or the profile does not exist.
pub(super) fn read<'a>(
    disk: &dyn Disk,
    variable: &dyn Fn(&str) -> Option<&'a str>,
) -> Result<Option<Login>, ConfigError> {
    let in_home = || Some(Path::new(variable("HOME")?).join(".aws/credentials"));
    let Some(path) = variable("AWS_SHARED_CREDENTIALS_FILE").map(PathBuf::from).or_else(in_home) else {
        return Ok(None);
    };
    if disk.stat(&path).is_err_and(|error| error.kind() == ErrorKind::NotFound) {
        return Ok(None);
    }
    let profile = variable("AWS_PROFILE").unwrap_or("default");
    login_of(&read_text(disk, &path)?, profile).map_err(|key| {
        ConfigError::Contradiction(format!(
            "the profile `{profile}` in `{}` has `{key}`, which is not supported; give it an access key, or set \
             `storage.s3.role_arn`",
            path.display()
        ))
    })
}

/// Fails with a key that is not supported.
fn login_of(text: &str, profile: &str) -> Result<Option<Login>, &'static str> {
    let mut login = Login::new();
    let mut section = "";
    for line in text.lines().map(str::trim) {
        if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            section = name.trim();
        } else if section == profile
            && let Some((key, value)) = line.split_once('=')
        {
            let key = key.trim().to_ascii_lowercase();
            if let Some(indirect) = INDIRECT.into_iter().find(|indirect| *indirect == key) {
                return Err(indirect);
            }
            // A comment may follow the value.
            let value = value.split_whitespace().next().unwrap_or_default().trim_matches('"');
            let known = KEYS.into_iter().find(|known| key.strip_prefix("aws_") == Some(known));
            login.extend(known.map(|known| (known, value.to_owned())));
        }
    }
    Ok((!login.is_empty()).then_some(login))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_chosen_profile_counts() {
        let text = "[default]\r\naws_access_key_id = id # old\r\n# aws_session_token = x\r\nAWS_SECRET_ACCESS_KEY=a/b=\r\n\
                    [ci]\nrole_arn = arn\naws_access_key_id = other\n";
        let login = vec![("access_key_id", "id".to_owned()), ("secret_access_key", "a/b=".to_owned())];
        assert_eq!(login_of(text, "default"), Ok(Some(login)));
        assert_eq!(login_of(text, "ci"), Err("role_arn"));
        assert_eq!(login_of(text, "absent"), Ok(None));
    }
}
