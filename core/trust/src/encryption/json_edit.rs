//! Changes members of a JSON text and keeps all other bytes. Removing an added member gives the original text again,
//! so a decrypted image has the digest, and the signatures, that it had before encryption.

use std::fmt;
use std::ops::Range;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

/// The members of an object in their order.
struct Members<'a>(Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Members<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Members(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Members<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

/// The byte range of `part` in `text`. `part` must borrow from `text`.
fn position(text: &str, part: &RawValue) -> Range<usize> {
    let start = part.get().as_ptr().addr() - text.as_ptr().addr();
    start..start + part.get().len()
}

/// The text of a member's value.
pub(super) fn get<'a>(object: &'a str, name: &str) -> Option<&'a str> {
    let Members(members) = serde_json::from_str(object).ok()?;
    members.into_iter().rfind(|(other, _)| other == name).map(|(_, value)| value.get())
}

/// The object with a member replaced or appended.
pub(super) fn set(object: &str, name: &str, value: &str) -> Option<String> {
    let Members(members) = serde_json::from_str(object).ok()?;
    if let Some((_, old)) = members.iter().rfind(|(other, _)| other == name) {
        let old = position(object, old);
        return Some(format!("{}{value}{}", &object[..old.start], &object[old.end..]));
    }
    let (at, comma) = match members.last() {
        Some((_, last)) => (position(object, last).end, ","),
        None => (object.find('{')? + 1, ""),
    };
    Some(format!("{}{comma}{}:{value}{}", &object[..at], string(name), &object[at..]))
}

/// The object without the members whose names `is_removed` selects.
pub(super) fn remove(object: &str, is_removed: impl Fn(&str) -> bool) -> Option<String> {
    let Members(members) = serde_json::from_str(object).ok()?;
    let items =
        members.iter().map(|(name, value)| (*value, (!is_removed(name)).then(|| value.get().to_owned())));
    join(object, object.find('{')? + 1, items)
}

/// Edits each element of an array. `edit` gets the element's index and text. It returns `Some(Some(text))` to replace
/// the element, `Some(None)` to remove it, or `None` to fail.
pub(super) fn map(array: &str, edit: impl Fn(usize, &str) -> Option<Option<String>>) -> Option<String> {
    let elements: Vec<&RawValue> = serde_json::from_str(array).ok()?;
    let items = elements.iter().enumerate().map(|(at, old)| Some((*old, edit(at, old.get())?)));
    join(array, array.find('[')? + 1, items.collect::<Option<Vec<_>>>()?)
}

/// Rewrites an object or array whose items begin at `at`.
///
/// `items` pairs each old value with its new text, or with `None` to remove the item. Each remaining item keeps the
/// text before its value: the comma, the white space and the member's name.
fn join<'a>(
    text: &str,
    mut at: usize,
    items: impl IntoIterator<Item = (&'a RawValue, Option<String>)>,
) -> Option<String> {
    let mut joined = text[..at].to_owned();
    let items_start = at;
    for (old, new) in items {
        let old = position(text, old);
        if let Some(new) = new {
            let before = &text[at..old.start];
            // If all earlier items were removed, the comma before this one must go too.
            let follows_removed = joined.len() == items_start && at != items_start;
            joined.push_str(if follows_removed { before.split_once(',')?.1 } else { before });
            joined.push_str(&new);
        }
        at = old.end;
    }
    Some(joined + &text[at..])
}

/// A text as a JSON string.
pub(super) fn string(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_an_added_member_restores_every_byte() {
        for object in ["{}", "{ }", r#"{"b":1,"a":[2, 3]}"#, "\n{\n  \"a,\" : \"}\" ,\n  \"b\": {}\n}\n"] {
            let added = set(object, "new", "[1]").unwrap();
            assert_eq!(get(&added, "new"), Some("[1]"));
            assert_eq!(remove(&added, |name| name == "new").unwrap(), object);
        }
    }

    #[test]
    fn items_are_removed_at_every_position() {
        let object = r#"{"a":1, "b":2, "c":3}"#;
        for (removed, left) in
            [("a", r#"{ "b":2, "c":3}"#), ("b", r#"{"a":1, "c":3}"#), ("ab", r#"{ "c":3}"#), ("abc", "{}")]
        {
            assert_eq!(remove(object, |name| removed.contains(name)).unwrap(), left);
        }
        assert_eq!(
            map("[1, 2, 3]", |at, old| Some((at > 0).then(|| format!("{old}0")))).unwrap(),
            "[ 20, 30]"
        );
    }
}
