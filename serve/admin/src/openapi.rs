//! The description of the REST API in the format of OpenAPI 3.1.

use std::fmt::Write as _;

use dockless_registry::access::Action;
use serde_json::{Map, Value, json};

use super::operation::{OPERATIONS, Operation, Right};

/// The beginning of the reference page.
const INTRODUCTION: &str = "\
# REST API

<!-- Written by `dockless reference api`. Change serve/admin/src/operation.rs. -->

Below `/api/v1` on the port of the registry, as JSON. `/api/v1/openapi.json` describes it for programs.

```sh
curl -u you https://registry.lan:5000/api/v1/repositories?q=app
```

- Requests are authenticated like those of the registry: with a user name and a password or token, or with a bearer token
  from `/v2/token`. What the caller may not see looks like what does not exist.
- A repository in a path may contain slashes. Times are in milliseconds since 1970, sizes in bytes.
- Lists have pages: `n` is their size, and `after` the `next` of the page before. The last page has no `next`.
- Errors have the form of the registry's: `{\"errors\": [{\"code\", \"message\", \"detail\"?}]}`.
";

/// The whole description.
pub(super) fn document(version: &str) -> Value {
    let mut paths = Map::new();
    for operation in OPERATIONS {
        let path = paths.entry(operation.path).or_insert_with(|| json!({}));
        path[operation.method.as_str().to_lowercase()] = described(operation);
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
            "schemas": schemas(),
        },
    })
}

fn described(operation: &Operation) -> Value {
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
        "description": right(operation.right),
        "parameters": in_path.chain(in_query).collect::<Vec<_>>(),
        "responses": {
            "200": { "description": "Done", "content": { "application/json": schema(operation.answer) } },
            "default": { "description": "Refused", "content": { "application/json": schema("Errors") } },
        },
    });
    if let Some(body) = operation.body {
        described["requestBody"] = json!({ "content": { "application/json": schema(body) } });
    }
    described
}

/// The reference page of the API, in Markdown.
#[must_use]
pub fn api_reference() -> String {
    let mut page = INTRODUCTION.to_owned();
    let schemas = schemas();
    for operation in OPERATIONS {
        let Operation { method, path, summary, query, .. } = operation;
        let _ = write!(page, "\n## `{method} {path}`\n{summary}. {}\n", right(operation.right));
        for parameter in *query {
            let needed = if parameter.required { "" } else { ", optional" };
            let _ = writeln!(page, "- `{}`{needed}: {}", parameter.name, parameter.meaning);
        }
        if let Some(body) = operation.body {
            let _ = write!(page, "\nBody: {}\n", fields(&schemas[body]));
        }
        if operation.answer != "Any" {
            let _ = write!(page, "\nAnswer: {}\n", fields(&schemas[operation.answer]));
        }
    }
    page
}

/// The fields of an object, those that may be missing with a question mark.
fn fields(schema: &Value) -> String {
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
fn id(operation: &Operation) -> String {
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

fn right(right: Right) -> String {
    match right {
        Right::Nothing => "Needs no right.".to_owned(),
        Right::List => "Needs the right to list repositories.".to_owned(),
        Right::Repository(action) | Right::InBody(action) => {
            let action = if action == Action::Catalog { "list" } else { action.as_str() };
            format!("Needs the right to {action} in the repository.")
        }
        Right::Login => "Needs a login.".to_owned(),
        Right::State => {
            "Only for administrators; on a node without login, also for clients on its own machine."
                .to_owned()
        }
        Right::Administrator => "Only for administrators.".to_owned(),
    }
}

/// An object with these properties; a name that ends with `?` may be missing.
fn object(properties: &[(&str, Value)]) -> Value {
    let required = properties.iter().map(|(name, _)| *name).filter(|name| !name.ends_with('?'));
    let required: Vec<_> = required.collect();
    let named =
        properties.iter().map(|(name, schema)| (name.trim_end_matches('?').to_owned(), schema.clone()));
    json!({ "type": "object", "required": required, "properties": named.collect::<Map<_, _>>() })
}

fn schemas() -> Value {
    let (text, integer, flag) =
        (json!({ "type": "string" }), json!({ "type": "integer" }), json!({ "type": "boolean" }));
    let list = |items: &Value| json!({ "type": "array", "items": items });
    let maybe = |kind: &str| json!({ "type": [kind, "null"] });
    let repository = object(&[
        ("name", text.clone()),
        ("held", flag.clone()),
        ("manifests", integer.clone()),
        ("tags", integer.clone()),
        ("blobs", integer.clone()),
        ("bytes", integer.clone()),
    ]);
    let pulls = object(&[("count", integer.clone()), ("last_ms", maybe("integer"))]);
    let tag = object(&[
        ("pulls", pulls.clone()),
        ("scan?", text.clone()),
        ("vulnerabilities?", json!({ "type": "object", "additionalProperties": integer })),
        ("tag", text.clone()),
        ("digest", maybe("string")),
        ("pushed_ms", maybe("integer")),
        ("size", maybe("integer")),
        ("hides?", flag.clone()),
    ]);
    let file = object(&[
        ("path", text.clone()),
        ("kind", json!({ "enum": ["file", "directory", "symlink", "character", "block", "fifo"] })),
        ("mode", text.clone()),
        ("uid", integer.clone()),
        ("gid", integer.clone()),
        ("size", integer.clone()),
        ("modified_ms", integer.clone()),
        ("target?", text.clone()),
        ("layer", maybe("string")),
    ]);
    let reference = object(&[
        ("digest", text.clone()),
        ("size", integer.clone()),
        ("foreign", flag.clone()),
        ("kind", json!({ "enum": ["blob", "manifest"] })),
        ("held", flag.clone()),
        ("platform?", text.clone()),
        ("image_size?", integer.clone()),
    ]);
    let referrer = object(&[
        ("digest", text.clone()),
        ("size", integer.clone()),
        ("media_type", text.clone()),
        ("artifact_type", maybe("string")),
        ("scan?", text.clone()),
    ]);
    let step = object(&[("command", text.clone()), ("layer", maybe("string")), ("size", maybe("integer"))]);
    let image = object(&[
        ("platform", maybe("string")),
        ("created", maybe("string")),
        ("entrypoint", list(&text)),
        ("command", list(&text)),
        ("user", text.clone()),
        ("working_directory", text.clone()),
        ("environment", list(&text)),
        ("ports", list(&text)),
        ("labels", json!({ "type": "object" })),
        ("steps", list(&step)),
    ]);
    let signature = object(&[
        ("digest", text.clone()),
        ("format", json!({ "enum": ["cosign-tag", "cosign-bundle", "notation", "gpg"] })),
        ("signer", maybe("string")),
        ("trusted", flag.clone()),
        ("problem", maybe("string")),
    ]);
    let encryption =
        [("layers", integer.clone()), ("encrypted_layers", integer.clone()), ("schemes", list(&text))];
    let trust = object(&[
        ("policy", maybe("string")),
        ("verdict", json!({ "enum": ["unchecked", "allowed", "warned", "refused", "unknown"] })),
        ("reason", maybe("string")),
        ("signatures", list(&signature)),
        ("encryption", object(&encryption)),
    ]);
    let mut about = vec![("kind", text.clone())];
    about.extend(
        ["title", "description", "version", "source", "revision", "licenses", "url"]
            .map(|name| (name, maybe("string"))),
    );
    let audience = object(&[
        ("visibility", json!({ "enum": ["public", "internal", "private"] })),
        ("by_configuration", flag.clone()),
        ("readers?", list(&object(&[("name", text.clone()), ("by", text.clone())]))),
    ]);
    let (scan_summary, scans) = scan_schemas();
    let manifest = object(&[
        ("about", object(&about)),
        ("scans", scan_summary),
        ("pulls", pulls.clone()),
        ("audience", audience.clone()),
        ("repository", text.clone()),
        ("digest", text.clone()),
        ("source", maybe("string")),
        ("media_type", text.clone()),
        ("artifact_type", maybe("string")),
        ("size", integer.clone()),
        ("image_size", maybe("integer")),
        ("subject", maybe("string")),
        ("tags", list(&text)),
        ("references", list(&reference)),
        ("references_total", integer.clone()),
        ("referrers", list(&referrer)),
        ("trust", trust),
        ("image?", image),
        ("annotations", maybe("object")),
        ("manifest", json!({ "type": "object" })),
    ]);
    let error = object(&[("code", text.clone()), ("message", text.clone()), ("detail?", json!({}))]);
    let planned = object(&[
        ("repository", text.clone()),
        ("digest", text.clone()),
        ("tags", list(&text)),
        ("goes_at_ms", maybe("integer")),
        ("reason", text.clone()),
    ]);
    let rule = json!({ "type": ["object", "null"], "additionalProperties": {} });
    let change = object(&[
        ("at_ms", maybe("integer")),
        ("action", json!({ "enum": ["push", "delete"] })),
        ("repository", text.clone()),
        ("tag", maybe("string")),
        ("digest", maybe("string")),
    ]);
    let grant = object(&[
        ("repositories", text.clone()),
        ("permission", json!({ "enum": ["pull", "push", "delete"] })),
    ]);
    let node = object(&[("id", text.clone()), ("name", text.clone()), ("own?", flag.clone())]);
    let role = json!({ "enum": ["owner", "member"] });
    let team = object(&[("members", list(&text)), ("grants", list(&grant))]);
    let user = object(&[
        ("name", text.clone()),
        ("administrator", flag.clone()),
        ("disabled", flag.clone()),
        ("created_ms", integer.clone()),
        ("password", flag.clone()),
        ("groups?", list(&text)),
        ("administrator_by_group?", flag.clone()),
        ("identity?", object(&[("issuer", text.clone()), ("subject", text.clone())])),
    ]);
    let organisation = object(&[
        ("name", text.clone()),
        ("created_ms", integer.clone()),
        ("members", json!({ "type": "object", "additionalProperties": role })),
        ("teams", json!({ "type": "object", "additionalProperties": team })),
        ("groups?", json!({ "type": "object", "additionalProperties": list(&text) })),
    ]);
    let claims = json!({ "type": "object", "additionalProperties": text });
    let workload = object(&[("issuer", text.clone()), ("claims", claims)]);
    let token = object(&[
        ("id", text.clone()),
        ("user", text.clone()),
        ("owner", text.clone()),
        ("name", text.clone()),
        ("robot", flag.clone()),
        ("grants", list(&grant)),
        ("created_ms", integer.clone()),
        ("expires_ms", maybe("integer")),
        ("parent", maybe("string")),
        ("workload?", workload.clone()),
    ]);
    let issuer = object(&[("name", text.clone()), ("url", text.clone()), ("audience", text.clone())]);
    let of_overviews = [
        ("Issuers", object(&[("issuers", list(&issuer))])),
        ("Scans", scans),
        (
            "RequestedScans",
            object(&[("repository", text.clone()), ("digest", text.clone()), ("images", integer.clone())]),
        ),
        (
            "Overview",
            object(&[
                ("repository", text.clone()),
                ("tags", integer.clone()),
                ("manifests", integer.clone()),
                ("bytes", integer.clone()),
                ("pulls", pulls),
                ("audience", audience),
                ("tag", maybe("string")),
                ("current?", json!({ "$ref": "#/components/schemas/Manifest" })),
            ]),
        ),
    ];
    let mut schemas = json!({
        "Any": { "type": "object" },
        "Caller": object(&[("user", maybe("string")), ("administrator", flag.clone())]),
        "Users": object(&[("users", list(&user))]),
        "NewUser": object(&[
            ("name", text.clone()),
            ("password?", text.clone()),
            ("administrator?", flag.clone()),
        ]),
        "ChangedUser": object(&[
            ("password?", text.clone()),
            ("administrator?", flag.clone()),
            ("disabled?", flag.clone()),
        ]),
        "NewIdentity": object(&[("subject", text.clone())]),
        "Organisations": object(&[("organisations", list(&organisation))]),
        "NewOrganisation": object(&[("name", text.clone()), ("owner?", text.clone())]),
        "NewMember": object(&[("role", role)]),
        "Team": object(&[("members", list(&text)), ("groups?", list(&text)), ("grants", list(&grant))]),
        "Tokens": object(&[("tokens", list(&token))]),
        "NewToken": object(&[
            ("owner?", text.clone()),
            ("name", text.clone()),
            ("robot?", flag.clone()),
            ("grants?", list(&grant)),
            ("expires_ms?", integer.clone()),
            ("workload?", workload),
        ]),
        "MadeToken": object(&[
            ("id", text.clone()),
            ("user", text.clone()),
            ("token", maybe("string")),
            ("signing_secret", maybe("string")),
            ("expires_ms", maybe("integer")),
            ("parent", maybe("string")),
        ]),
        "Public": object(&[("repositories", list(&text))]),
        "Visibility": object(&[("repositories", text.clone()), ("public", flag.clone())]),
        "Changed": object(&[("changed", flag.clone())]),
        "RemovedAccount": object(&[("removed", flag.clone())]),
        "Repositories": object(&[("repositories", list(&repository)), ("next?", text.clone())]),
        "Tags": object(&[("repository", text.clone()), ("tags", list(&tag)), ("next?", text.clone())]),
        "Files": object(&[("digest", text.clone()), ("file", file.clone()), ("files", list(&file)), ("next?", text.clone())]),
        "NewTag": object(&[
            ("tag", text.clone()),
            ("digest?", text.clone()),
            ("from?", text.clone()),
            ("from_repository?", text.clone()),
        ]),
        "SetTag": object(&[("repository", text.clone()), ("tag", text.clone()), ("digest", text.clone())]),
        "Removed": object(&[("repository", text.clone()), ("removed", flag.clone())]),
        "RemovedRepository": object(&[
            ("repository", text.clone()),
            ("manifests", integer.clone()),
            ("blobs", integer.clone()),
            ("complete", flag.clone()),
        ]),
        "Digest": object(&[
            ("digest", text.clone()),
            ("kind", json!({ "enum": ["blob", "manifest"] })),
            ("size", integer.clone()),
            ("repositories", list(&text)),
            ("nodes?", list(&node)),
        ]),
        "Usage": object(&[
            ("name?", text.clone()),
            ("held?", flag.clone()),
            ("repositories?", integer.clone()),
            ("manifests", integer.clone()),
            ("tags", integer.clone()),
            ("blobs", integer.clone()),
            ("bytes", integer.clone()),
            ("doomed?", integer.clone()),
        ]),
        "Manifest": manifest,
        "Plan": object(&[("rule", rule), ("manifests", list(&planned))]),
        "Changes": object(&[("changes", list(&change)), ("next?", text.clone())]),
        "Prune": object(&[
            ("repository", text.clone()),
            ("keep?", integer.clone()),
            ("older_than_ms?", integer.clone()),
            ("dry_run?", flag.clone()),
        ]),
        "Pruned": object(&[("repository", text.clone()), ("removed", list(&text)), ("kept", integer)]),
        "Collect": object(&[("now?", flag)]),
        "Errors": object(&[("errors", list(&error))]),
    });
    for (name, schema) in volume_schemas().into_iter().chain(of_overviews) {
        schemas[name] = schema;
    }
    schemas
}

/// The summary of scans, and the same with a report.
fn scan_schemas() -> (Value, Value) {
    let of = |kind: &str| json!({ "type": kind });
    let (text, maybe_text) = (|| of("string"), || json!({ "type": ["string", "null"] }));
    let list = |items: Value| json!({ "type": "array", "items": items });
    let or_null = |mut schema: Value| {
        schema["type"] = json!(["object", "null"]);
        schema
    };
    let state = || json!({ "enum": ["passed", "unscanned", "error", "failed"] });
    let counts = || or_null(json!({ "additionalProperties": of("integer") }));
    let result = or_null(object(&[
        ("name", text()),
        ("outcome", state()),
        ("at_ms", of("integer")),
        ("problem", maybe_text()),
        ("vulnerabilities", counts()),
        ("output", text()),
        ("log", maybe_text()),
        ("table", maybe_text()),
    ]));
    let scan = object(&[
        ("name", text()),
        ("digest", text()),
        ("platform", maybe_text()),
        ("state", state()),
        ("held", of("boolean")),
        ("requested", of("boolean")),
        ("result", result.clone()),
        ("error", result),
    ]);
    let vulnerability = object(&[
        ("id", text()),
        ("severity", json!({ "enum": ["critical", "high", "medium", "low", "negligible", "unknown"] })),
        ("package", text()),
        ("installed", text()),
        ("fixed", maybe_text()),
        ("title", maybe_text()),
        ("url", maybe_text()),
        ("aliases?", list(text())),
        ("refused", of("boolean")),
    ]);
    let report = or_null(object(&[
        ("scan", scan.clone()),
        ("vulnerabilities", list(vulnerability)),
        ("next?", text()),
        ("output", text()),
        ("truncated", of("boolean")),
        ("log", text()),
    ]));
    let summary = [("state", maybe_text()), ("vulnerabilities", counts()), ("scans", list(scan))];
    let more = [("repository", text()), ("digest", text()), ("report", report)];
    (object(&summary), object(&[summary, more].concat()))
}

fn volume_schemas() -> [(&'static str, Value); 9] {
    let of = |kind: &str| json!({ "type": kind });
    let (text, integer, access) =
        (|| of("string"), || of("integer"), || json!({ "enum": ["single", "shared"] }));
    let list = |items: Value| json!({ "type": "array", "items": items });
    let mut holder = object(&[("node", object(&[("id", text()), ("name", text())])), ("token", integer())]);
    holder["type"] = json!(["object", "null"]);
    let volume = object(&[
        ("name", text()),
        ("id", text()),
        ("size", integer()),
        ("used", integer()),
        ("access", access()),
        ("scope", json!({ "enum": ["local", "global"] })),
        ("options", of("object")),
        ("labels", of("object")),
        ("created_ms", integer()),
        ("holder", holder),
        (
            "mounts",
            list(object(&[("container?", text()), ("directory?", text()), ("read_only?", of("boolean"))])),
        ),
        ("mountpoint", json!({ "type": ["string", "null"] })),
        ("problem", json!({ "type": ["string", "null"] })),
    ]);
    let snapshot = object(&[
        ("name", text()),
        ("tag", text()),
        ("digest", text()),
        ("volume", text()),
        ("size", integer()),
        ("used", integer()),
        ("created_ms", integer()),
    ]);
    let new = object(&[
        ("size?", integer()),
        ("access?", access()),
        ("labels?", of("object")),
        ("image?", text()),
        ("snapshot?", text()),
        ("volume?", text()),
    ]);
    [
        ("Volumes", object(&[("volumes", list(volume.clone())), ("next?", text())])),
        ("Volume", volume),
        ("NewVolume", new),
        ("RemovedVolume", object(&[("name", text()), ("removed", of("boolean"))])),
        ("NewSize", object(&[("size", integer())])),
        ("Snapshots", object(&[("snapshots", list(snapshot.clone()))])),
        ("Snapshot", snapshot),
        ("NewSnapshot", object(&[("tag?", text())])),
        ("Restore", object(&[("snapshot", text())])),
    ]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use http::Method;

    use super::*;

    #[test]
    fn operations_have_ids_of_their_own_and_known_schemas() {
        let ids: BTreeSet<_> = OPERATIONS.iter().map(id).collect();
        assert_eq!(ids.len(), OPERATIONS.len(), "{ids:?}");
        let schemas = schemas();
        for operation in OPERATIONS {
            for name in operation.body.iter().chain([&operation.answer]) {
                assert!(schemas[name].is_object(), "{name}");
            }
            assert!(operation.body.is_none() || operation.method == Method::POST);
        }
    }
}
