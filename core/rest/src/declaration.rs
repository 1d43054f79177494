//! What [`operations`](crate::operations) says about each operation.

use dockless_registry::access::Action;
use schemars::JsonSchema;
use schemars::generate::{Contract, SchemaSettings};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// One operation.
#[derive(Debug)]
pub struct Declaration {
    /// Its method.
    pub method: Method,
    /// Below `/api/v1` and `/admin/v1`.
    pub path: &'static str,
    /// What it does.
    pub summary: &'static str,
    /// Who may use it.
    pub requires: Requirement,
    /// The parameters of its query.
    pub query: &'static [Parameter],
    /// The type of the request body.
    pub body: Describe,
    /// The type of the response.
    pub answer: Describe,
}

/// The method of an operation. `Get` also answers `HEAD`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    Get,
    Post,
    Delete,
}

impl Method {
    /// Its name in HTTP.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Post => "POST",
            Self::Delete => "DELETE",
        }
    }
}

/// The permission that an operation needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// None.
    Nothing,
    /// To list repositories. The answer has those that the caller may see.
    List,
    /// This action in the repository of the path, or in the one that the query names.
    Repository(Action),
    /// This action in the repository that the body names.
    InBody(Action),
    /// To be logged in. Accounts check the rest.
    Login,
    /// To own the organisation of the path, or to be an administrator.
    Owner,
    /// To see the state of the node.
    State,
    /// To manage the node.
    Administrator,
    /// To open the admin socket. These operations read or write files of the node, hand out its keys, or take long.
    Operator,
}

/// A parameter in the query.
#[derive(Clone, Copy, Debug)]
pub struct Parameter {
    /// Its name.
    pub name: &'static str,
    /// Its description.
    pub meaning: &'static str,
    /// `string`, `integer` or `boolean`.
    pub kind: &'static str,
    /// Whether it must be given.
    pub required: bool,
}

impl Parameter {
    pub(crate) const fn required(self) -> Self {
        Self { required: true, ..self }
    }
}

pub(crate) const fn text(name: &'static str, meaning: &'static str) -> Parameter {
    Parameter { name, meaning, kind: "string", required: false }
}

pub(crate) const fn flag(name: &'static str, meaning: &'static str) -> Parameter {
    Parameter { kind: "boolean", ..text(name, meaning) }
}

/// The body of a request that needs none.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct NoBody {}

/// A response without a schema: a download, or the OpenAPI document.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Untyped(pub Value);

/// The JSON schema of a type, with its name in the OpenAPI document.
pub struct NamedSchema {
    /// The name.
    pub name: String,
    /// The schema. Its parts are inlined, so that only requests and responses need distinct names.
    pub schema: Value,
}

/// Describes a type as the node reads it (`Contract::Deserialize`) or writes it.
pub type Describe = fn(Contract) -> Option<NamedSchema>;

/// A request or response.
pub trait Described {
    /// See [`Describe`].
    fn describe(_contract: Contract) -> Option<NamedSchema> {
        None
    }
}

impl Described for NoBody {}

impl Described for Untyped {}

impl<T: JsonSchema> Described for T {
    fn describe(contract: Contract) -> Option<NamedSchema> {
        let mut settings = SchemaSettings::draft2020_12();
        (settings.contract, settings.inline_subschemas, settings.meta_schema) = (contract, true, None);
        let schema = settings.into_generator().into_root_schema_for::<T>().to_value();
        Some(NamedSchema { name: T::schema_name().into_owned(), schema })
    }
}
