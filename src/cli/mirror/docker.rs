//! Docker's `daemon.json`.

use serde_json::{Value, json};

/// Adds the mirror as the first one to a `daemon.json`, and keeps everything else unchanged.
pub(super) fn with_mirror(text: &str, url: &str) -> Result<String, String> {
    const KEY: &str = "registry-mirrors";
    if text.trim().is_empty() {
        return Ok(format!("{{\n  \"{KEY}\": [\"{url}\"]\n}}\n"));
    }
    let mut value: Value =
        serde_json::from_str(text).map_err(|error| format!("it is not valid JSON: {error}"))?;
    let settings = value.as_object_mut().ok_or("it contains no settings")?;
    let alone = settings.is_empty();
    let known = settings.get(KEY).map(|known| known.as_array().cloned().ok_or("its mirrors are not a list"));
    let known = known.transpose()?;
    if known.as_ref().is_some_and(|known| known.contains(&json!(url))) {
        return Ok(text.to_owned());
    }
    let mut mirrors = vec![json!(url)];
    mirrors.extend(known.iter().flatten().cloned());
    let completed = match &known {
        None => {
            text.replacen('{', &format!("{{\n  \"{KEY}\": [\"{url}\"]{}", if alone { "\n" } else { "," }), 1)
        }
        Some(known) => {
            let key = text.find(&format!("\"{KEY}\"")).ok_or("the format of its mirrors is not supported")?;
            let (before, list) = text.split_at(key);
            let separator = if known.is_empty() { "" } else { ", " };
            format!("{before}{}", list.replacen('[', &format!("[\"{url}\"{separator}"), 1))
        }
    };
    settings.insert(KEY.to_owned(), Value::Array(mirrors));
    // The text was edited without parsing it completely, so the result is checked.
    match serde_json::from_str::<Value>(&completed) {
        Ok(read) if read == value => Ok(completed),
        _ => Err("its format is not supported".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_daemon_json_gets_the_mirror_and_keeps_the_rest() {
        let url = "http://127.0.0.1:5000";
        for (before, after) in [
            ("", "{\n  \"registry-mirrors\": [\"http://127.0.0.1:5000\"]\n}\n"),
            ("{}", "{\n  \"registry-mirrors\": [\"http://127.0.0.1:5000\"]\n}"),
            (
                "{\n  \"debug\": true\n}\n",
                "{\n  \"registry-mirrors\": [\"http://127.0.0.1:5000\"],\n  \"debug\": true\n}\n",
            ),
            (
                "{\"registry-mirrors\": [\"https://m\"], \"z\": [1]}",
                "{\"registry-mirrors\": [\"http://127.0.0.1:5000\", \"https://m\"], \"z\": [1]}",
            ),
            ("{\"registry-mirrors\": []}", "{\"registry-mirrors\": [\"http://127.0.0.1:5000\"]}"),
        ] {
            assert_eq!(with_mirror(before, url).as_deref(), Ok(after), "{before}");
            assert_eq!(with_mirror(after, url).as_deref(), Ok(after), "twice");
        }
        for bad in [
            "[]",
            "{",
            "{\"registry-mirrors\": 1}",
            "{\"a\": \"\\\"registry-mirrors\\\"\", \"registry-mirrors\": []",
        ] {
            assert!(with_mirror(bad, url).is_err(), "{bad}");
        }
    }
}
