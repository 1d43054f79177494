//! Finds a failure in what an engine says about a load. Neither status 200 nor exit code 0 rules one out.

use serde::Deserialize;

/// docker with the containerd image store prints this after "Loaded image", if the image cannot run.
const NOT_UNPACKED: &str = "Error unpacking image";

/// A message of the API's response.
#[derive(Deserialize)]
struct Message {
    /// Text that the command line prints.
    stream: Option<String>,
    /// The same text as in `errorDetail`. Newer engines omit it.
    error: Option<String>,
    #[serde(rename = "errorDetail")]
    detail: Option<ErrorDetail>,
}

#[derive(Deserialize)]
struct ErrorDetail {
    #[serde(default)]
    message: String,
}

/// The failure that an engine reports in its API's response to a load, or in the output of its command.
#[must_use]
pub fn reported_failure(said: &[u8]) -> Option<String> {
    let mut messages = serde_json::Deserializer::from_slice(said).into_iter::<Message>();
    let mut printed = String::new();
    while let Some(Ok(message)) = messages.next() {
        if let Some(error) = message.error.or(message.detail.map(|detail| detail.message)) {
            return Some(error);
        }
        printed.extend(message.stream);
    }
    let rest = String::from_utf8_lossy(&said[messages.byte_offset()..]);
    // A message that is cut off may have been the error.
    if rest.trim_start().starts_with('{') {
        return Some("its response is malformed".to_owned());
    }
    printed.push_str(&rest);
    let start = printed.find(NOT_UNPACKED)?;
    printed[start..].lines().next().map(str::to_owned)
}

/// Whether a failure is that of an image which docker has stored and named, but cannot unpack.
pub(crate) fn is_not_unpacked(failure: &str) -> bool {
    failure.contains(NOT_UNPACKED) || failure.contains("failed to unpack loaded image")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_a_failure_is_found() {
        let unpacking = "Error unpacking image app:1: no space left on device";
        let loaded = r#"{"stream":"Loaded image: app:1\n"}"#;
        for (said, expected) in [
            (loaded.to_owned(), None),
            ("Loaded image: app:1\n".to_owned(), None),
            (format!(r#"{loaded} {{"error":"a"}}"#), Some("a")),
            (format!(r#"{loaded} {{"errorDetail":{{"message":"b"}}}}"#), Some("b")),
            (format!(r#"{loaded} {{"stream":"{unpacking}\n"}}"#), Some(unpacking)),
            (format!("Loaded image: app:1\n{unpacking}\n"), Some(unpacking)),
            (format!(r#"{loaded} {{"errorDe"#), Some("its response is malformed")),
        ] {
            assert_eq!(reported_failure(said.as_bytes()).as_deref(), expected, "{said}");
        }
    }
}
