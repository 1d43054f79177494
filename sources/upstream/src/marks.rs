//! Reads the marks with which another Dockless says that it could not confirm an answer.

use dockless_fetch::{INCOMPLETE_HEADER, ONE_OF_TWO, PREVIOUS_IMAGE, UNCONFIRMED_HEADER};
use http::{HeaderMap, header};

#[derive(Clone, Copy)]
pub(crate) enum Mark {
    /// The list may lack what an absent member has.
    Incomplete,
    /// The incomplete list is that of one of two servers, and has all that the other one has confirmed.
    OneOfTwo,
    /// This is an earlier image of the tag, because the member with the newest one is away.
    PreviousImage,
}

impl Mark {
    pub(crate) fn is_in(self, headers: &HeaderMap) -> bool {
        let has = |name: &str, value: &str| headers.get_all(name).iter().any(|found| found == value);
        let is_marked = match self {
            Self::Incomplete => headers.contains_key(INCOMPLETE_HEADER),
            Self::OneOfTwo => has(INCOMPLETE_HEADER, ONE_OF_TWO),
            Self::PreviousImage => has(UNCONFIRMED_HEADER, PREVIOUS_IMAGE),
        };
        is_marked || self.is_in_warning(headers)
    }

    /// A server of 0.4.0 marks a list only with these words, and an agent of 0.4.0 passes on only the words about a tag.
    fn is_in_warning(self, headers: &HeaderMap) -> bool {
        let words = match self {
            Self::Incomplete => "may be incomplete",
            Self::OneOfTwo => "one of two servers",
            Self::PreviousImage => "this is the previous one",
        };
        let mut warnings = headers.get_all(header::WARNING).iter().filter_map(|value| value.to_str().ok());
        warnings.any(|warning| warning.contains(words))
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};

    use super::*;

    #[test]
    fn a_mark_is_read_from_its_header_or_from_the_words_of_the_previous_release() {
        for (name, value, expected) in [
            ("dockless-incomplete", "true", [true, false, false]),
            ("dockless-incomplete", "one_of_two", [true, true, false]),
            ("dockless-unconfirmed", "previous_image", [false, false, true]),
            ("dockless-unconfirmed", "members_away", [false; 3]),
            (
                "warning",
                "110 - \"this list is that of this node, and may be incomplete\"",
                [true, false, false],
            ),
            ("warning", "199 - \"this is one of two servers, and has all\"", [false, true, false]),
            ("warning", "110 - \"of this tag: this is the previous one\"", [false, false, true]),
        ] {
            let headers =
                HeaderMap::from_iter([(HeaderName::from_static(name), HeaderValue::from_static(value))]);
            let marks = [Mark::Incomplete, Mark::OneOfTwo, Mark::PreviousImage];
            assert_eq!(marks.map(|mark| mark.is_in(&headers)), expected, "{value}");
        }
    }
}
