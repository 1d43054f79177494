//! Gives each operation of the REST API its own Rust type, and defines the macro that declares the operations.

use std::fmt::{self, Display};
use std::marker::PhantomData;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Operation;

/// The characters that are percent-encoded in a path or query. Names of repositories and digests stay readable.
const ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'/').remove(b':').remove(b'@');

/// An operation as a type, so that client and server agree on its request and response.
pub trait Typed {
    /// The operation.
    const OPERATION: Operation;
    /// The body of the request.
    type Body: Serialize + DeserializeOwned + Sync;
    /// The body of the response.
    type Answer: Serialize + DeserializeOwned;
}

pub(super) fn percent_encode(part: &dyn Display) -> String {
    utf8_percent_encode(&part.to_string(), ESCAPED).to_string()
}

/// The path and query of a request for the operation `O`, below `/api/v1` or `/admin/v1`.
pub struct Request<O> {
    target: String,
    operation: PhantomData<fn() -> O>,
}

impl<O: Typed> Request<O> {
    pub(super) fn new(target: String) -> Self {
        Self { target, operation: PhantomData }
    }

    /// Adds a parameter to the query.
    #[must_use]
    pub fn with(&self, name: &str, value: impl Display) -> Self {
        debug_assert!(
            O::OPERATION.declaration().query.iter().any(|parameter| parameter.name == name),
            "{name}"
        );
        let separator = if self.target.contains('?') { '&' } else { '?' };
        Self::new(format!("{}{separator}{name}={}", self.target, percent_encode(&value)))
    }
}

impl<O> Display for Request<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.target)
    }
}

/// Generates the enum `Operation`, and one type for each operation, from a table.
///
/// Each entry has the form `Name(path placeholders) = Method "path", requirement; [query] Body => Answer;`.
macro_rules! operations {
    ($(
        $(#[doc = $summary:literal])+
        $name:ident($($part:ident),*) = $method:ident $path:literal, $requires:expr;
        $([$($query:expr),* $(,)?])? $body:path => $answer:path;
    )*) => {
        /// An operation. For each variant, there is also a type of the same name that implements [`Typed`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Operation {
            $($(#[doc = $summary])+ $name,)*
        }

        impl Operation {
            /// All operations, in the order of the table.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// The path, permission and types of the operation.
            #[must_use]
            pub fn declaration(self) -> &'static $crate::declaration::Declaration {
                use $crate::declaration::{Declaration, Described, Method};
                static ALL: &[Declaration] = &[$(Declaration {
                    method: Method::$method,
                    path: $path,
                    summary: concat!($($summary),+).trim_ascii_start(),
                    requires: $requires,
                    query: &[$($($query),*)?],
                    body: <$body as Described>::describe,
                    answer: <$answer as Described>::describe,
                }),*];
                &ALL[self as usize]
            }
        }

        $(
            $(#[doc = $summary])+
            pub enum $name {}

            impl $name {
                /// Builds a request for this operation by filling in the placeholders of its path.
                #[must_use]
                pub fn at($($part: impl std::fmt::Display),*) -> Request<Self> {
                    Request::new(format!($path $(, $part = typed::percent_encode(&$part))*))
                }
            }

            impl Typed for $name {
                const OPERATION: Operation = Operation::$name;
                type Body = $body;
                type Answer = $answer;
            }
        )*
    };
}

pub(super) use operations;
