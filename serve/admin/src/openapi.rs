//! The description of the REST API in the format of OpenAPI 3.1.

use std::fmt::Write as _;

use dockless_oci::error_code::ErrorBody;
use dockless_registry::access::Action;
use dockless_rest::declaration::{Declaration, Described as _, NamedSchema, Requirement};
use dockless_rest::operations::Operation;
use schemars::generate::Contract;
use serde_json::{Map, Value, json};

/// The beginning of the reference page.
const INTRODUCTION: &str = "\
# REST API

<!-- Written by `dockless reference api`. Change core/rest/src/operations.rs. -->

Below `/api/v1` on the port of the registry, as JSON. `/api/v1/openapi.json` describes it for programs.

```sh
curl -u you https://registry.lan:5000/api/v1/repositories?q=app
```

- Requests are authenticated like those of the registry: with a user name and a password or token, or with a bearer token
  from `/v2/token`. What the caller may not see looks like what does not exist.
- A repository in a path may contain slashes. Times are in milliseconds since 1970, sizes in bytes.
- Lists have pages: `n` is their size, and `after` the `next` of the previous page. The last page has no `next`.
- Errors have the form of the registry's: `{\"errors\": [{\"code\", \"message\", \"detail\"?}]}`.
";

/// The operations of the ordinary port.
fn operations() -> impl Iterator<Item = &'static Declaration> {
    let all = Operation::ALL.iter().map(|operation| operation.declaration());
    all.filter(|operation| operation.requires != Requirement::Operator)
}

fn types(operation: &Declaration) -> [Option<NamedSchema>; 2] {
    [(operation.body)(Contract::Deserialize), (operation.answer)(Contract::Serialize)]
}

/// The whole description.
pub(super) fn document(version: &str) -> Value {
    let errors = ErrorBody::describe(Contract::Serialize).map(|errors| (errors.name, errors.schema));
    let any = ("Any".to_owned(), json!({ "type": "object" }));
    let (mut paths, mut schemas) = (Map::new(), Map::from_iter([any].into_iter().chain(errors)));
    for operation in operations() {
        let path = paths.entry(operation.path).or_insert_with(|| json!({}));
        path[operation.method.as_str().to_lowercase()] = described(operation, &mut schemas);
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Dockless",
            "version": version,
            "description": "Manages a container registry. Requests are authenticated like those of the registry \
                            itself: with a user name and password, or with a bearer token from `/v2/token`. \
                            A repository in a path may contain slashes.",
        },
        "servers": [{ "url": "/api/v1" }],
        "security": [{}, { "password": [] }, { "token": [] }],
        "paths": paths,
        "components": {
            "securitySchemes": {
                "password": { "type": "http", "scheme": "basic" },
                "token": { "type": "http", "scheme": "bearer" },
            },
            "schemas": schemas,
        },
    })
}

/// Describes an operation, and adds the types of its request and response to `schemas`.
fn described(operation: &Declaration, schemas: &mut Map<String, Value>) -> Value {
    let mut add = |NamedSchema { name, schema }| {
        schemas.insert(name.clone(), schema);
        name
    };
    let [request, response] = types(operation).map(|schema| schema.map(&mut add));
    let response = response.as_deref().unwrap_or("Any");
    let schema = |name: &str| json!({ "schema": { "$ref": format!("#/components/schemas/{name}") } });
    let in_path =
        operation.path.split(['{', '}']).skip(1).step_by(2).map(
            |name| json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" } }),
        );
    let in_query = operation.query.iter().map(|parameter| {
        json!({
            "name": parameter.name,
            "in": "query",
            "required": parameter.required,
            "description": parameter.meaning,
            "schema": { "type": parameter.kind },
        })
    });
    let mut described = json!({
        "operationId": id(operation),
        "summary": operation.summary,
        "description": requirement(operation.requires),
        "parameters": in_path.chain(in_query).collect::<Vec<_>>(),
        "responses": {
            "200": { "description": "Done", "content": { "application/json": schema(response) } },
            "default": { "description": "Refused", "content": { "application/json": schema("Errors") } },
        },
    });
    if let Some(request) = request {
        described["requestBody"] = json!({ "content": { "application/json": schema(&request) } });
    }
    described
}

/// The reference page of the API, in Markdown.
#[must_use]
pub fn api_reference() -> String {
    let mut page = INTRODUCTION.to_owned();
    for operation in operations() {
        let Declaration { path, summary, query, .. } = operation;
        let (method, [request, response]) = (operation.method.as_str(), types(operation));
        let _ = write!(page, "\n## `{method} {path}`\n{summary}. {}\n", requirement(operation.requires));
        for parameter in *query {
            let needed = if parameter.required { "" } else { ", optional" };
            let _ = writeln!(page, "- `{}`{needed}: {}", parameter.name, parameter.meaning);
        }
        if let Some(request) = request {
            let _ = write!(page, "\nBody: {}\n", fields(&request.schema));
        }
        if let Some(response) = response {
            let _ = write!(page, "\nAnswer: {}\n", fields(&response.schema));
        }
    }
    page
}

/// The fields of an object, those that may be missing with a question mark.
fn fields(schema: &Value) -> String {
    if let Some(forms) = schema["anyOf"].as_array().filter(|_| !schema["properties"].is_object()) {
        return forms.iter().map(fields).collect::<Vec<_>>().join("; or ");
    }
    let required = schema["required"].as_array().map(Vec::as_slice).unwrap_or_default();
    let names = schema["properties"].as_object().into_iter().flatten().map(|(name, schema)| {
        let mark = if required.iter().any(|one| one == name) { "" } else { "?" };
        let inner = [&schema["items"], schema].into_iter().find(|schema| schema["properties"].is_object());
        let inner = inner.map(|schema| format!(" ({})", fields(schema))).unwrap_or_default();
        format!("`{name}`{mark}{inner}")
    });
    names.collect::<Vec<_>>().join(", ")
}

/// Such as `getRepositoriesTags` and `deleteTokensByToken`, for generated clients.
fn id(operation: &Declaration) -> String {
    let words = operation.path.split(['/', '.']).filter(|word| !word.is_empty() && !word.starts_with('{'));
    let last = operation.path.rsplit_once('{').and_then(|(_, last)| last.strip_suffix('}'));
    let mut id = operation.method.as_str().to_lowercase();
    for word in words.chain(last.map(|_| "by")).chain(last) {
        let (first, rest) = word.split_at(1);
        id.push_str(&first.to_uppercase());
        id.push_str(rest);
    }
    id
}

fn requirement(requirement: Requirement) -> String {
    match requirement {
        Requirement::Nothing => "Needs no permission.".to_owned(),
        Requirement::List => "Needs the permission to list repositories.".to_owned(),
        Requirement::Repository(action) | Requirement::InBody(action) => {
            let action = if action == Action::Catalog { "list" } else { action.as_str() };
            format!("Needs the permission to {action} in the repository.")
        }
        Requirement::Login => "Needs a login.".to_owned(),
        Requirement::Owner => "Only for the owners of the organisation, and administrators.".to_owned(),
        Requirement::Operator => "Only on the admin socket.".to_owned(),
        Requirement::State => {
            "Only for administrators; on a node without login, also for clients on its own machine."
                .to_owned()
        }
        Requirement::Administrator => "Only for administrators.".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use dockless_rest::declaration::Method;

    use super::*;

    #[test]
    fn operations_and_types_have_distinct_names() {
        let document = document("1");
        let paths = document["paths"].as_object().unwrap().values();
        let described = paths.flat_map(|methods| methods.as_object().unwrap().values());
        let ids = Vec::from_iter(described.map(|operation| operation["operationId"].as_str().unwrap()));
        assert_eq!(BTreeSet::from_iter(&ids).len(), ids.len(), "{ids:?}");
        let all = Operation::ALL.iter().map(|operation| operation.declaration());
        for operation in all.filter(|operation| operation.requires != Requirement::Operator) {
            let (request, response) =
                ((operation.body)(Contract::Deserialize), (operation.answer)(Contract::Serialize));
            assert!(request.is_none() || operation.method == Method::Post);
            for NamedSchema { name, schema } in request.into_iter().chain(response) {
                assert_eq!(document["components"]["schemas"][&name], schema, "two types are called {name}");
            }
        }
    }
}
