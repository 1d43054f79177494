//! The semantics of lists: prefix, delimiter, marker and limit, over names in byte order.

use dockless_meta::ObjectEntry;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// The most items of one page, as at Amazon.
pub(crate) const ITEMS_MAX: usize = 1_000;

/// What a client asks for.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Query<'a> {
    pub(crate) prefix: &'a str,
    /// Names that have it after the prefix are joined to one item each.
    pub(crate) delimiter: Option<&'a str>,
    /// Only items after this one.
    pub(crate) after: Option<&'a str>,
    pub(crate) limit: usize,
}

/// One item of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Item {
    Object(ObjectEntry),
    /// What several names begin with, up to the delimiter.
    Prefix(String),
}

impl Item {
    fn name(&self) -> &str {
        match self {
            Self::Object(entry) => &entry.name,
            Self::Prefix(prefix) => prefix,
        }
    }
}

/// A page of a list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Page {
    pub(crate) items: Vec<Item>,
    /// If the list goes on: the last item, after which the next page begins.
    pub(crate) next: Option<String>,
}

/// Makes a page. `read` gives the first entries with the prefix from a position on, at most as many as it is asked for.
/// Only entries for which `is_listed` count. The names below a common prefix are skipped, so that a page costs about its
/// items.
pub(crate) fn list<E>(
    query: Query<'_>,
    is_listed: impl Fn(&ObjectEntry) -> bool,
    mut read: impl FnMut(&[u8], usize) -> Result<Vec<ObjectEntry>, E>,
) -> Result<Page, E> {
    let mut page = Page::default();
    if query.limit == 0 {
        return Ok(page);
    }
    let delimiter = query.delimiter.filter(|delimiter| !delimiter.is_empty());
    // Versions follow a zero byte, which no name has.
    let mut from = query.after.map(|after| [after.as_bytes(), &[1]].concat()).unwrap_or_default();
    loop {
        let rows = read(&from, query.limit + 1)?;
        let Some(last) = rows.last() else { return Ok(page) };
        from = [last.name.as_bytes(), &[1]].concat();
        let full = rows.len() > query.limit;
        let mut skipped: Option<String> = None;
        for row in rows {
            if !is_listed(&row) || skipped.as_ref().is_some_and(|skipped| row.name.starts_with(skipped)) {
                continue;
            }
            let rest = row.name.get(query.prefix.len()..).unwrap_or_default();
            let common = delimiter.and_then(|delimiter| {
                let end = query.prefix.len() + rest.find(delimiter)? + delimiter.len();
                Some(row.name[..end].to_owned())
            });
            let item = match common {
                Some(common) => {
                    skipped = Some(common.clone());
                    if query.after.is_some_and(|after| common.as_str() <= after) {
                        continue;
                    }
                    Item::Prefix(common)
                }
                None => Item::Object(row),
            };
            if page.items.len() == query.limit {
                page.next = page.items.last().map(|item| item.name().to_owned());
                return Ok(page);
            }
            page.items.push(item);
        }
        if !full {
            return Ok(page);
        }
        if let Some(skipped) = skipped.filter(|skipped| from.starts_with(skipped.as_bytes())) {
            // Larger than every name that begins so, because UTF-8 has no such byte.
            from = [skipped.as_bytes(), &[u8::MAX]].concat();
        }
    }
}

/// Percent-encodes a name for `encoding-type=url`, which clients ask for because XML cannot hold every character.
pub(crate) fn encode(name: &str) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b'/');
    utf8_percent_encode(name, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dockless_oci::Digest;
    use std::convert::Infallible;

    fn entry(name: &str) -> ObjectEntry {
        let (version, summary) = (String::new(), String::new());
        ObjectEntry { name: name.to_owned(), version, digest: Digest::sha256(b""), summary }
    }

    /// Lists `names` and returns the pages with their numbers of reads.
    fn pages(names: &[&str], query: Query<'_>) -> Vec<Vec<String>> {
        let mut names = names.to_vec();
        names.sort_unstable();
        let (mut pages, mut after) = (Vec::new(), query.after.map(str::to_owned));
        loop {
            let read = |from: &[u8], limit: usize| {
                let wanted = names.iter().filter(|name| name.starts_with(query.prefix));
                let wanted = wanted.filter(|name| [name.as_bytes(), &[0]].concat().as_slice() >= from);
                Ok::<_, Infallible>(wanted.take(limit).map(|name| entry(name)).collect())
            };
            let page = list(Query { after: after.as_deref(), ..query }, |_| true, read).unwrap();
            pages.push(page.items.iter().map(|item| item.name().to_owned()).collect());
            match page.next {
                Some(next) => after = Some(next),
                None => return pages,
            }
        }
    }

    #[test]
    fn every_page_size_gives_the_same_list() {
        let names = ["a", "a/1", "a/2", "a/2/x", "a0", "b/1", "b/2", "c", "é/1", "é/2"];
        let table: [(Query<'_>, &[&str]); 6] = [
            (Query::default(), &names),
            (Query { delimiter: Some("/"), ..Query::default() }, &["a", "a/", "a0", "b/", "c", "é/"]),
            (Query { prefix: "a/", delimiter: Some("/"), ..Query::default() }, &["a/1", "a/2", "a/2/"]),
            (Query { prefix: "a", ..Query::default() }, &["a", "a/1", "a/2", "a/2/x", "a0"]),
            (Query { after: Some("a/"), delimiter: Some("/"), ..Query::default() }, &["a0", "b/", "c", "é/"]),
            (Query { prefix: "x", ..Query::default() }, &[]),
        ];
        for (query, expected) in table {
            for limit in 1..=names.len() + 1 {
                let pages = pages(&names, Query { limit, ..query });
                assert_eq!(pages.concat(), expected, "{query:?} {limit}");
                let (last, full) = pages.split_last().unwrap();
                assert!(full.iter().all(|page| page.len() == limit), "{query:?} {limit}: {pages:?}");
                assert!(!last.is_empty() || expected.is_empty(), "no empty page at the end");
            }
        }
    }

    #[test]
    fn a_page_of_common_prefixes_does_not_read_what_is_below_them() {
        let names: Vec<String> = (0..50_000).map(|n| format!("{}/{n:05}", n / 10_000)).collect();
        let mut rows = 0;
        let query = Query { delimiter: Some("/"), limit: 10, ..Query::default() };
        let page = list(
            query,
            |_| true,
            |from, limit| {
                let start = names.partition_point(|name| [name.as_bytes(), &[0]].concat().as_slice() < from);
                let read: Vec<_> = names[start..].iter().take(limit).map(|name| entry(name)).collect();
                rows += read.len();
                Ok::<_, Infallible>(read)
            },
        );
        assert_eq!(page.unwrap().items.len(), 5);
        assert!(rows <= 60, "{rows}");
    }

    #[test]
    fn names_are_encoded_for_urls() {
        assert_eq!(encode("a b/ü+\n"), "a%20b/%C3%BC%2B%0A");
    }
}
