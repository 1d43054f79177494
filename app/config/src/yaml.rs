//! Reads YAML as a tree, with aliases and merge keys resolved, in bounded memory.
//!
//! Scalars stay text as it was written, so that the tag `1.10` and the password `007` keep their digits. Loaders for
//! serde turn them into numbers.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use saphyr_parser::{Event, Parser, ScalarStyle, StrInput};

/// The deepest nesting. The schemas in charts have about 50 levels.
const DEPTH_MAX: usize = 128;

/// The most values in a document. A list of Kubernetes objects has about 50,000 in each MiB.
const VALUES_MAX: usize = 4_000_000;

/// The most that all aliases of a text may repeat. A large compose file repeats some hundred KiB.
const REPEATED_BYTES_MAX: usize = 4 << 20;

/// What each repeated value counts besides its text, so that empty ones count too.
const VALUE_BYTES: usize = 8;

/// Why a text cannot be read. It quotes nothing, because the text may have secrets.
#[derive(Debug, thiserror::Error)]
#[error("line {line}, column {column}: {cause}")]
pub struct YamlError {
    pub line: usize,
    pub column: usize,
    pub cause: Cause,
}

#[derive(Debug, thiserror::Error)]
pub enum Cause {
    #[error("{0}")]
    Syntax(String),
    #[error("a document has more than {VALUES_MAX} values or {DEPTH_MAX} levels")]
    TooLarge,
    #[error("the aliases repeat more than {} MiB", REPEATED_BYTES_MAX >> 20)]
    TooManyAliases,
    #[error("an alias is part of its own anchor")]
    Cycle,
    #[error("a key is not text; if this is a template, render it first")]
    Key,
    #[error("`<<` needs a mapping or a list of mappings")]
    Merge,
}

/// A value with its line. Clones share their content.
#[derive(Clone, Debug)]
pub struct Node {
    pub line: usize,
    pub value: Value,
}

#[derive(Clone, Debug)]
pub enum Value {
    Null,
    Text(Rc<str>),
    Sequence(Rc<[Node]>),
    /// In the order of the text, after the merged entries.
    Mapping(Rc<[(Rc<str>, Node)]>),
}

impl Node {
    pub fn text(&self) -> Option<&str> {
        match &self.value {
            Value::Text(text) => Some(text),
            _ => None,
        }
    }

    /// The entries of a mapping; none for other values.
    pub fn entries(&self) -> &[(Rc<str>, Node)] {
        match &self.value {
            Value::Mapping(entries) => entries,
            _ => &[],
        }
    }

    /// The value of a key in a mapping.
    pub fn get(&self, key: &str) -> Option<&Node> {
        self.entries().iter().rfind(|(name, _)| **name == *key).map(|(_, node)| node)
    }
}

/// Reads the documents of a text one by one.
pub struct Documents<'a> {
    parser: Parser<'a, StrInput<'a>>,
    /// The line and column of the last event.
    position: (usize, usize),
    anchors: HashMap<usize, (Node, Extent)>,
    values: usize,
    repeated_bytes: usize,
}

/// What a value would take without sharing.
#[derive(Clone, Copy)]
struct Extent {
    bytes: usize,
    levels: usize,
}

impl Extent {
    const EMPTY: Self = Self { bytes: VALUE_BYTES, levels: 0 };

    fn include(&mut self, inner: Self) {
        self.bytes += inner.bytes;
        self.levels = self.levels.max(inner.levels + 1);
    }
}

impl<'a> Documents<'a> {
    pub fn new(text: &'a str) -> Self {
        let parser = Parser::new_from_str(text);
        Self { parser, position: (1, 1), anchors: HashMap::new(), values: 0, repeated_bytes: 0 }
    }

    /// The next document; `None` after the last.
    pub fn read(&mut self) -> Result<Option<Node>, YamlError> {
        self.values = 0;
        let Some((root, _)) = self.node(0)? else { return Ok(None) };
        // The end of the document, or the error for text after the root.
        self.event()?;
        Ok(Some(root))
    }

    /// The next value; `None` at the end of a collection or of the text.
    fn node(&mut self, depth: usize) -> Result<Option<(Node, Extent)>, YamlError> {
        let event = self.event()?;
        self.values += 1;
        if depth > DEPTH_MAX || self.values > VALUES_MAX {
            return Err(self.error(Cause::TooLarge));
        }
        let line = self.position.0;
        let mut extent = Extent::EMPTY;
        let (value, anchor) = match event {
            Event::Alias(anchor) => return self.alias(anchor, depth).map(Some),
            Event::Scalar(text, style, anchor, _) => {
                extent.bytes += text.len();
                let is_null =
                    style == ScalarStyle::Plain && matches!(&*text, "" | "~" | "null" | "Null" | "NULL");
                (if is_null { Value::Null } else { Value::Text(text.into()) }, anchor)
            }
            Event::SequenceStart(anchor, _) => {
                let mut items = Vec::new();
                while let Some((item, inner)) = self.node(depth + 1)? {
                    extent.include(inner);
                    items.push(item);
                }
                (Value::Sequence(items.into()), anchor)
            }
            Event::MappingStart(anchor, _) => (self.mapping(depth, &mut extent)?, anchor),
            _ => return Ok(None),
        };
        let node = Node { line, value };
        // 0 stands for no anchor.
        if anchor != 0 {
            self.anchors.insert(anchor, (node.clone(), extent));
        }
        Ok(Some((node, extent)))
    }

    fn alias(&mut self, anchor: usize, depth: usize) -> Result<(Node, Extent), YamlError> {
        let (node, extent) = self.anchors.get(&anchor).cloned().ok_or_else(|| self.error(Cause::Cycle))?;
        self.repeated_bytes += extent.bytes;
        if self.repeated_bytes > REPEATED_BYTES_MAX {
            return Err(self.error(Cause::TooManyAliases));
        }
        if depth + extent.levels > DEPTH_MAX {
            return Err(self.error(Cause::TooLarge));
        }
        Ok((Node { line: self.position.0, ..node }, extent))
    }

    fn mapping(&mut self, depth: usize, extent: &mut Extent) -> Result<Value, YamlError> {
        let mut own = Vec::new();
        let mut merged = Vec::new();
        while let Some((key, key_extent)) = self.node(depth + 1)? {
            let key: Rc<str> = match key.value {
                Value::Text(text) => text,
                Value::Null => "null".into(),
                _ => return Err(self.error(Cause::Key)),
            };
            let (node, inner) = self.node(depth + 1)?.ok_or_else(|| self.error(Cause::Key))?;
            extent.include(key_extent);
            extent.include(inner);
            match &node.value {
                _ if &*key != "<<" => own.push((key, node)),
                Value::Sequence(mappings) => merged.extend_from_slice(mappings),
                _ => merged.push(node),
            }
        }
        if merged.is_empty() {
            return Ok(Value::Mapping(own.into()));
        }
        // A mapping's own keys win, and then those that were merged first.
        let mut keys = HashSet::<_>::from_iter(own.iter().map(|(key, _)| key.clone()));
        let mut entries = Vec::new();
        for node in merged {
            let Value::Mapping(theirs) = node.value else { return Err(self.error(Cause::Merge)) };
            entries.extend(theirs.iter().filter(|(key, _)| keys.insert(key.clone())).cloned());
        }
        entries.extend(own);
        Ok(Value::Mapping(entries.into()))
    }

    /// The next event that begins or ends a value, or ends a document or the text.
    fn event(&mut self) -> Result<Event<'a>, YamlError> {
        for event in &mut self.parser {
            let (event, span) = event.map_err(|error| YamlError {
                line: error.marker().line(),
                column: error.marker().col() + 1,
                cause: Cause::Syntax(error.info().to_owned()),
            })?;
            self.position = (span.start.line(), span.start.col() + 1);
            if !matches!(event, Event::Nothing | Event::StreamStart | Event::DocumentStart(_)) {
                return Ok(event);
            }
        }
        Ok(Event::StreamEnd)
    }

    fn error(&self, cause: Cause) -> YamlError {
        YamlError { line: self.position.0, column: self.position.1, cause }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first(text: &str) -> Result<Node, YamlError> {
        Documents::new(text).read().map(Option::unwrap)
    }

    #[test]
    fn own_keys_win_over_merged_ones_and_scalars_stay_as_written() {
        let text = "a: &a {x: 1.10, y: a}\nb: &b {x: b, z: 007}\nc: {y: own, <<: [*a, *b], w: ~}\n";
        let document = first(text).unwrap();
        let entries = document.get("c").unwrap().entries().iter().map(|(key, node)| (&**key, node.text()));
        let expected = [("x", Some("1.10")), ("z", Some("007")), ("y", Some("own")), ("w", None)];
        assert_eq!(Vec::from_iter(entries), expected);
    }

    #[test]
    fn documents_are_read_in_turn() {
        let mut documents = Documents::new("a\n---\n---\nb\n");
        let read = [(); 4].map(|()| documents.read().unwrap().map(|node| node.text().map(str::to_owned)));
        assert_eq!(read, [Some(Some("a".to_owned())), Some(None), Some(Some("b".to_owned())), None]);
    }

    #[test]
    fn what_would_need_much_memory_or_has_no_meaning_is_refused() {
        let level = |level: usize, item: &str| format!("a{0}: &a{0} [{1}]\n", level + 1, item);
        let wide = String::from_iter((0..12).map(|at| level(at, &format!("*a{at}, ").repeat(10))));
        let deep = String::from_iter((0..200).map(|at| level(at, &format!("*a{at}"))));
        for (text, cause) in [
            (format!("a0: &a0 ''\n{wide}"), "repeat more than 4 MiB"),
            (format!("a: &a {}\nb: [{}]", "x".repeat(50_000), "*a, ".repeat(100)), "line 2"),
            (format!("a0: &a0 x\n{deep}"), "128 levels"),
            ("- ".repeat(10_000), "128 levels"),
            ("[::]:5000".to_owned(), "line 1"),
            ("a: &a [*a]".to_owned(), "its own anchor"),
            ("image: {{ .Values.image }}".to_owned(), "render it first"),
            ("a: {<<: b}".to_owned(), "needs a mapping"),
        ] {
            let error = first(&text).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
