//! Typed requests and replies, and the macro that derives them from the table of calls.

use std::fmt::Display;
use std::marker::PhantomData;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Call, PREFIX};

/// A response of which only the status matters.
pub struct Done;

/// A response that is read at once, and whose headers and bytes the caller interprets.
pub struct Raw;

/// A response whose body the caller reads as it arrives. The time limit applies to its headers.
pub struct Streamed;

/// A request body that is plain text instead of JSON.
pub struct Text(pub String);

/// The body of a request.
pub(super) trait Body {
    fn encode(&self) -> Bytes;
}

impl<T: Serialize> Body for T {
    fn encode(&self) -> Bytes {
        serde_json::to_vec(self).unwrap_or_default().into()
    }
}

impl Body for Text {
    fn encode(&self) -> Bytes {
        self.0.clone().into()
    }
}

/// A request without the type of its response, so that the code that sends it is compiled only once.
#[derive(Clone)]
pub(crate) struct Untyped {
    pub(crate) call: Call,
    /// The path and the query.
    pub(crate) target: String,
    pub(crate) body: Bytes,
    pub(crate) limit: Duration,
    /// The first byte of the response that is wanted.
    pub(crate) offset: u64,
}

impl Untyped {
    pub(super) fn new(call: Call, mut target: String, limit: Duration) -> Self {
        if !target.starts_with('/') {
            target.insert_str(0, PREFIX);
        }
        Self { call, target, body: Bytes::new(), limit, offset: 0 }
    }

    fn add_parameter(&mut self, parameter: &str) {
        self.target.push(if self.target.contains('?') { '&' } else { '?' });
        self.target.push_str(parameter);
    }
}

/// A request to a member, whose response is an `R`. Nothing in its query is escaped: names, tags and digests need not
/// be.
#[must_use]
pub struct Outgoing<R> {
    pub(crate) untyped: Untyped,
    response: PhantomData<fn() -> R>,
}

impl<R> Clone for Outgoing<R> {
    fn clone(&self) -> Self {
        Self::new(self.untyped.clone())
    }
}

impl<R> Outgoing<R> {
    pub(super) fn new(untyped: Untyped) -> Self {
        Self { untyped, response: PhantomData }
    }

    /// Adds a parameter to the query.
    pub fn with(self, name: &str, value: impl Display) -> Self {
        self.flag(&format!("{name}={value}"))
    }

    /// Adds a parameter without a value.
    pub fn flag(mut self, name: &str) -> Self {
        self.untyped.add_parameter(name);
        self
    }

    /// Adds parameters that each begin with `&`.
    pub(crate) fn with_parameters(mut self, parameters: &str) -> Self {
        self.untyped.target.push_str(parameters);
        self
    }

    /// Replaces the declared time limit.
    pub fn within(mut self, limit: Duration) -> Self {
        self.untyped.limit = limit;
        self
    }

    /// The size of the body in bytes.
    pub fn size(&self) -> usize {
        self.untyped.body.len()
    }
}

impl Outgoing<Streamed> {
    /// Asks only for the bytes from `offset` on.
    pub fn starting_at(mut self, offset: u64) -> Self {
        self.untyped.offset = offset;
        self
    }
}

/// A member's successful response, read completely.
pub struct Reply<R> {
    pub head: http::Response<()>,
    pub body: Bytes,
    response: PhantomData<fn() -> R>,
}

impl<R> Reply<R> {
    pub(crate) fn new((head, body): (http::Response<()>, Bytes)) -> Self {
        Self { head, body, response: PhantomData }
    }
}

impl<R: DeserializeOwned> Reply<R> {
    /// Parses the body.
    pub fn json(&self) -> serde_json::Result<R> {
        serde_json::from_slice(&self.body)
    }
}

/// Defines the enum `Call`, and for each call a type of the same name with the functions for both of its ends.
///
/// A bound with `for<'a>` is checked where the function is used, so that a call without JSON simply lacks the function.
macro_rules! calls {
    ($(
        $(#[$doc:meta])*
        $name:ident($($argument:ident: $kind:ty),*) =
            $method:ident $path:literal, $permission:ident $(+ $option:ident)*, $limit:expr;
            $($body:ty)? => $response:ty;
    )*) => {
        /// A call between members.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Call {
            $($name,)*
        }

        impl Call {
            const ALL: &[Self] = &[$(Self::$name,)*];

            /// The call's entry in the table.
            pub fn declaration(self) -> &'static Declaration {
                static TABLE: [Declaration; Call::ALL.len()] =
                    [$(Declaration::new(http::Method::$method, $path, Permission::$permission)$(.$option())*,)*];
                &TABLE[self as usize]
            }
        }

        $(
            $(#[$doc])*
            pub struct $name;

            impl $name {
                /// The request of the caller.
                pub fn request($($argument: $kind,)* $(body: &$body)?) -> Outgoing<$response> {
                    let untyped = Untyped::new(Call::$name, std::fmt::format(format_args!($path)), $limit);
                    $(let untyped = Untyped { body: <$body as typed::Body>::encode(body), ..untyped };)?
                    Outgoing::new(untyped)
                }

                $(
                    /// Parses the body of a request; `None` if it is invalid.
                    pub fn read(body: &[u8]) -> Option<$body>
                    where
                        for<'a> $body: serde::Deserialize<'a>,
                    {
                        serde_json::from_slice(body).ok()
                    }
                )?

                /// The response of the handler.
                pub fn respond(response: &$response) -> crate::message::Response
                where
                    for<'a> $response: serde::Serialize,
                {
                    crate::message::Response::json(response)
                }
            }
        )*
    };
}

pub(super) use calls;
