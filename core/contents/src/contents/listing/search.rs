//! Matches a repository against what a user has typed: words of its name and tags, or a digest.

use std::collections::HashMap;

use dockless_local::Error;
use dockless_meta::View;
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};

use super::index::IndexedRepository;

/// The maximum number of words in a search. Further words are ignored, because each word is compared with every tag.
const WORDS_MAX: usize = 8;

/// The minimum length of a word that is looked up as the beginning of a digest. Shorter words would match by chance.
const DIGITS_MIN: usize = 8;

/// The maximum number of repositories that are read for a digest. One query of the metadata database returns at most
/// this many.
const REPOSITORIES_MAX: usize = 10_000;

/// The maximum number of matching images that are listed for one repository.
const FOUND_MAX: usize = 5;

pub(super) struct Search<'a> {
    words: Vec<&'a str>,
    /// For each repository, its manifests and blobs whose digest begins with the last word.
    content: HashMap<RepositoryName, Vec<(ReferenceKind, Digest)>>,
}

impl<'a> Search<'a> {
    /// Creates a search that does not look for digests. The text is split at white space, `:` and `@`, so `app:1.2` is
    /// two words.
    pub(super) fn of_names(text: &'a str) -> Self {
        let words =
            text.split(|character: char| character.is_whitespace() || character == ':' || character == '@');
        Self {
            words: words.filter(|word| !word.is_empty()).take(WORDS_MAX).collect(),
            content: HashMap::new(),
        }
    }

    pub(super) fn new(text: &'a str, view: &View) -> Result<Self, Error> {
        let mut search = Self::of_names(text);
        if let Some(word) = search.words.last()
            && word.len() >= DIGITS_MIN
        {
            let digits = word.to_ascii_lowercase();
            for kind in [ReferenceKind::Manifest, ReferenceKind::Blob] {
                for (digest, repository) in view.holders_by_digits(kind, &digits, REPOSITORIES_MAX)? {
                    search.content.entry(repository).or_default().push((kind, digest));
                }
            }
        }
        Ok(search)
    }

    pub(super) fn is_in_name(&self, name: &RepositoryName) -> bool {
        self.words.iter().all(|word| contains(name.as_str(), word))
    }

    /// Finds the images whose manifest, layer or config matches the digest in the search.
    ///
    /// If there are none, searches the tags instead. A tag must contain every word that does not occur in the
    /// repository's name.
    pub(super) fn find(
        &self,
        view: &View,
        name: &RepositoryName,
        entry: &IndexedRepository,
    ) -> Result<Vec<Reference>, Error> {
        let mut found = Vec::new();
        for (kind, digest) in self.content.get(name).into_iter().flatten().take(FOUND_MAX) {
            let manifests = match kind {
                ReferenceKind::Manifest => vec![digest.clone()],
                ReferenceKind::Blob => view.referencing(name, digest, FOUND_MAX)?,
            };
            for manifest in manifests {
                let tag = view.tags_of(name, &manifest, 1)?.pop();
                found.push(tag.map_or(Reference::Digest(manifest), Reference::Tag));
            }
        }
        let tag_words: Vec<&str> =
            self.words.iter().copied().filter(|word| !contains(name.as_str(), word)).collect();
        if found.is_empty() && !tag_words.is_empty() {
            // The in-memory index has only the newest tags, so look up an older tag in the database by its exact name.
            if let [word] = tag_words[..]
                && entry.has_older
                && let Ok(tag) = Tag::parse(word)
                && !entry.tags().any(|known| *known == tag)
                && view.tag(name, &tag)?.is_some()
            {
                found.push(Reference::Tag(tag));
            }
            let tags = entry.tags().filter(|tag| tag_words.iter().all(|word| contains(tag.as_str(), word)));
            found.extend(tags.take(FOUND_MAX).cloned().map(Reference::Tag));
        }
        found.truncate(FOUND_MAX);
        Ok(found)
    }
}

/// Whether `text` contains `word`, ignoring case. `word` must not be empty.
fn contains(text: &str, word: &str) -> bool {
    text.as_bytes().windows(word.len()).any(|part| part.eq_ignore_ascii_case(word.as_bytes()))
}
