//! The types that describe an operation of the REST API: its method, path, permission and schemas. The module
//! [`operations`](crate::operations) has the table of all operations.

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
    /// The path below `/api/v1` and `/admin/v1`, with placeholders such as `{repository}`.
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
    /// No permission is needed.
    Nothing,
    /// The permission to list repositories. The response has only the repositories that the caller may see.
    List,
    /// The permission for this action in the repository that the path or the query names.
    Repository(Action),
    /// The permission for this action in the repository that the request body names.
    InBody(Action),
    /// The caller must be logged in. The code that manages accounts checks further permissions.
    Login,
    /// The caller must own the organisation in the path, or be an administrator.
    Owner,
    /// The permission to see the state of the node.
    State,
    /// The permission to manage the node.
    Administrator,
    /// The caller must use the node's local admin socket. These operations read or write files of the node, hand out
    /// its keys, or take a long time.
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

/// An optional string parameter.
pub(crate) const fn text(name: &'static str, meaning: &'static str) -> Parameter {
    Parameter { name, meaning, kind: "string", required: false }
}

/// An optional boolean parameter.
pub(crate) const fn flag(name: &'static str, meaning: &'static str) -> Parameter {
    Parameter { kind: "boolean", ..text(name, meaning) }
}

/// The body type of an operation that takes no request body.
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

/// A function that returns the schema of a type, or `None` if the type has no schema. The `Contract` selects the form
/// that the node reads (`Contract::Deserialize`) or the form that it writes.
pub type Describe = fn(Contract) -> Option<NamedSchema>;

/// The body of a request or response, which may have a JSON schema.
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
        settings.contract = contract;
        settings.inline_subschemas = true;
        settings.meta_schema = None;
        let schema = settings.into_generator().into_root_schema_for::<T>().to_value();
        Some(NamedSchema { name: T::schema_name().into_owned(), schema })
    }
}
