//! Pagination: splits long lists into pages, and merges the pages of several lists.

use std::iter::successors;

use dockless_meta::LedgerError;

/// The maximum number of items in a page, which is 2.6 MB of JSON with the longest names. It is also the default page
/// size, for clients that do not follow links to the next page.
pub const PAGE_ITEMS_MAX: usize = 10_000;

/// A part of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page<T> {
    /// The items, in byte order.
    pub items: Vec<T>,
    /// If the list continues, the `last` parameter of the next page: usually the last item.
    pub next: Option<String>,
}

impl<T> Default for Page<T> {
    fn default() -> Self {
        Self { items: Vec::new(), next: None }
    }
}

impl<T: Ord + AsRef<str>> Page<T> {
    /// Merges this page, which begins after `last`, with the items that the list has `elsewhere`. The result has at
    /// most `limit` items, in byte order and without duplicates.
    pub fn merged(self, elsewhere: impl IntoIterator<Item = T>, last: Option<&str>, limit: usize) -> Self {
        if limit == 0 {
            return Self::default();
        }
        // If this page has a successor, leave out the items from elsewhere that sort after its end. They belong on a
        // later page.
        let end = self.next;
        let within = |item: &T| {
            let text = item.as_ref();
            last.is_none_or(|last| text > last) && end.as_deref().is_none_or(|end| text <= end)
        };
        let mut items = self.items;
        items.extend(elsewhere.into_iter().filter(within));
        items.sort_unstable();
        items.dedup();
        if items.len() > limit {
            items.truncate(limit);
            let next = items.last().map(|item| item.as_ref().to_owned());
            return Self { items, next };
        }
        Self { items, next: end }
    }

    /// Like [`Page::merged`], but `elsewhere` is a page of a list that may continue too. The result ends where the
    /// first of the two pages ends.
    pub fn merged_with_page(self, elsewhere: Self, last: Option<&str>, limit: usize) -> Self {
        let next = self.next.into_iter().chain(elsewhere.next).min();
        Self { items: Vec::new(), next }.merged(self.items.into_iter().chain(elsewhere.items), last, limit)
    }
}

/// The number of rows that [`scan`] reads at once.
const SCANNED_AT_ONCE: usize = 1_000;

/// Iterates over all rows of a list in the ledger (the metadata database), and ends after an error.
/// `read(after, limit)` returns at most `limit` rows after the row `after`.
pub fn scan<T>(
    read: impl Fn(Option<&T>, usize) -> Result<Vec<T>, LedgerError>,
) -> impl Iterator<Item = Result<T, LedgerError>> {
    let pages = successors(Some(read(None, SCANNED_AT_ONCE)), move |page| {
        let rows = page.as_ref().ok()?;
        let last_row = rows.last()?;
        Some(read(Some(last_row), SCANNED_AT_ONCE))
    });
    pages.flat_map(|page| {
        page.map_or_else(|error| vec![Err(error)], |rows| rows.into_iter().map(Ok).collect())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(items: &[&'static str], next: Option<&str>) -> Page<&'static str> {
        Page { items: items.to_vec(), next: next.map(str::to_owned) }
    }

    #[test]
    fn a_merged_page_skips_nothing_of_another_list_that_continues() {
        let merged = page(&["a", "z"], None).merged_with_page(page(&["b"], Some("c")), None, 9);
        assert_eq!(merged, page(&["a", "b"], Some("c")));
    }

    #[test]
    fn a_merged_page_ends_where_the_list_of_the_node_was_left_off() {
        for (here, elsewhere, last, limit, expected) in [
            (page(&[], None), vec!["b", "a", "b"], None, 9, page(&["a", "b"], None)),
            (page(&["b"], None), vec!["c", "a"], Some("a"), 9, page(&["b", "c"], None)),
            (page(&["b", "d"], None), vec!["c", "e"], None, 2, page(&["b", "c"], Some("c"))),
            (page(&["b", "d"], Some("d")), vec!["e"], None, 2, page(&["b", "d"], Some("d"))),
            // A page that ended early, because many names were not visible.
            (page(&["b"], Some("m")), vec!["c", "m", "n"], None, 9, page(&["b", "c", "m"], Some("m"))),
            (page(&[], Some("m")), vec!["n"], None, 9, page(&[], Some("m"))),
            (page(&["a"], Some("a")), vec!["b"], None, 0, page(&[], None)),
        ] {
            assert_eq!(here.clone().merged(elsewhere, last, limit), expected, "{here:?}");
        }
    }
}
