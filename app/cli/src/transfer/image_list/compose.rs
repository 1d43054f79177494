//! Compose files. A file that says all by itself is read as it is, and any other is resolved by `docker compose config`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::rc::Rc;

use dockless_config::yaml::{Documents, Node};
use dockless_runtime::disk::{RealDisk, read_file};
use dockless_runtime::{Disk as _, decode_text};

/// The files that compose takes without `-f`, in its order of preference.
const DEFAULT_FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];

/// The keys at the top of a compose file, besides those that begin with `x-`.
const TOP_KEYS: [&str; 9] =
    ["configs", "include", "models", "name", "networks", "secrets", "services", "version", "volumes"];

/// The variables that add files to a project.
const FILE_VARIABLES: [&str; 2] = ["COMPOSE_FILE", "COMPOSE_ENV_FILES"];

/// The largest `.env` that is searched.
const ENV_BYTES_MAX: usize = 1 << 20;

/// Which images of a project a command needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Services {
    /// Those that `docker compose up` starts, also if they are built.
    Started,
    /// Those that any profile names.
    Named,
}

/// Why the images of a compose file are unknown.
#[derive(Debug, thiserror::Error)]
#[error("it has {what}, which only compose resolves, and `docker compose config` {failure}")]
pub(super) struct Unresolved {
    what: &'static str,
    failure: String,
}

/// The services of a compose file; `None` for other YAML, such as the values of a chart or a pipeline of GitLab.
pub(super) fn services(file: &Node) -> Option<&[(Rc<str>, Node)]> {
    let is_of_compose = |key: &str| TOP_KEYS.contains(&key) || key.starts_with("x-");
    let services = file.get("services").map_or(&[][..], Node::entries);
    let has_project = !services.is_empty() || file.get("include").is_some();
    (has_project && file.entries().iter().all(|(key, _)| is_of_compose(key))).then_some(services)
}

/// The text as compose resolves it; `None` if that is not needed. `path` is `None` for the standard input.
pub(super) fn resolve(
    text: &str,
    path: Option<&Path>,
    services: Services,
) -> Result<Option<String>, Unresolved> {
    let Ok(Some(file)) = Documents::new(text).read() else { return Ok(None) };
    let Some(what) = beyond_the_file(&file, path, services) else { return Ok(None) };
    let unresolved = |failure: String| Unresolved { what, failure };
    let path = path.ok_or_else(|| unresolved("needs the file".to_owned()))?;
    let mut compose = Command::new("docker");
    compose.arg("compose");
    // Only without `-f` does compose add the override file and those of `COMPOSE_FILE`.
    if is_default_file(path) {
        compose.current_dir(path.with_file_name("."));
    } else {
        compose.arg("-f").arg(path);
    }
    if services == Services::Named {
        compose.args(["--profile", "*"]);
    }
    // Its warnings name the variables that are not set.
    let output = compose.arg("config").stdin(Stdio::null()).stderr(Stdio::inherit()).output();
    let output = output.map_err(|error| unresolved(format!("cannot be run: {error}")))?;
    if !output.status.success() {
        return Err(unresolved(format!("has failed ({})", output.status)));
    }
    String::from_utf8(output.stdout).map(Some).map_err(|_| unresolved("has printed no text".to_owned()))
}

/// What makes the images of a compose file depend on more than its `image` and `build` keys.
fn beyond_the_file(file: &Node, path: Option<&Path>, wanted: Services) -> Option<&'static str> {
    let services = services(file)?;
    let any_has = |key: &str| services.iter().any(|(_, service)| service.get(key).is_some());
    if file.get("include").is_some() {
        return Some("`include`");
    }
    if any_has("extends") {
        return Some("`extends`");
    }
    // The output of `docker compose config` keeps the profiles of the services that it has chosen.
    let path = path?;
    if !any_has("image") && !any_has("build") {
        return None;
    }
    let has_variable = |node: Option<&Node>| node.and_then(Node::text).is_some_and(|text| text.contains('$'));
    let is_built = wanted == Services::Started && any_has("build");
    if services.iter().any(|(_, service)| has_variable(service.get("image")))
        || (is_built && has_variable(file.get("name")))
    {
        return Some("a variable");
    }
    if wanted == Services::Started && any_has("profiles") {
        return Some("`profiles`");
    }
    let environment = read_file(&RealDisk, &path.with_file_name(".env"), ENV_BYTES_MAX).unwrap_or_default();
    if decode_text(&environment).is_ok_and(|text| text.contains("COMPOSE_")) {
        return Some("settings of compose in its `.env`");
    }
    let variables = dockless_config::environment().unwrap_or_default();
    if is_default_file(path) && variables.iter().any(|(name, _)| FILE_VARIABLES.contains(&name.as_str())) {
        return Some("further files in the variables of compose");
    }
    let mut overrides = DEFAULT_FILES.iter().map(|name| path.with_file_name(name.replace('.', ".override.")));
    (is_default_file(path) && overrides.any(|path| exists(&path))).then_some("an override file")
}

fn is_default_file(path: &Path) -> bool {
    let default: Option<PathBuf> =
        DEFAULT_FILES.iter().map(|name| path.with_file_name(name)).find(|one| exists(one));
    default.is_some_and(|default| default == path)
}

fn exists(path: &Path) -> bool {
    RealDisk.stat(path).is_ok()
}

/// `PROJECT-SERVICE` for each service with `build` and no `image` in the file at `path`. `project` wins over the `name` in it, and that over the
/// name of its folder.
pub(super) fn built_images(text: &str, path: &Path, project: Option<&str>) -> Vec<String> {
    // A list of names need not be YAML.
    let Ok(Some(file)) = Documents::new(text).read() else { return Vec::new() };
    let name = file.get("name").and_then(Node::text).map(str::to_owned);
    let of_folder = || {
        let path = std::path::absolute(path).ok()?;
        let name = path.parent()?.file_name()?.to_string_lossy().to_lowercase();
        let name = name.replace(|one: char| !one.is_ascii_alphanumeric() && !"-_".contains(one), "");
        Some(name.trim_start_matches(['-', '_']).to_owned())
    };
    let project = project.filter(|name| !name.is_empty()).map(str::to_owned).or(name).or_else(of_folder);
    let project = project.unwrap_or_default();
    let mut images = Vec::new();
    for (service, keys) in file.get("services").map_or(&[][..], Node::entries) {
        if keys.get("build").is_some() && keys.get("image").is_none() {
            images.push(format!("{project}-{service}").to_lowercase());
        }
    }
    images.sort();
    images
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_without_an_image_is_named_after_its_project() {
        let text = "services:\n  web:\n    ports: [80]\n    build: {context: ., args: {image: x}}\n  \
                    db: {image: postgres}\n  api: {build: api, image: 'you/api'}\n  job: {build: .}\n";
        let path = Path::new("/srv/My Shop.2/compose.yaml");
        assert_eq!(built_images(text, path, None), ["myshop2-job", "myshop2-web"]);
        let named = format!("{text}name: shop\n");
        assert_eq!(built_images(&named, path, None), ["shop-job", "shop-web"]);
        assert_eq!(built_images(&named, path, Some("test"))[0], "test-job");
        assert!(built_images("app:1\ndb:2\n", path, None).is_empty());
    }

    #[test]
    fn compose_is_asked_for_all_that_the_file_does_not_say() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("compose.yaml");
        let write = |name: &str, text: &str| {
            dockless_runtime::disk::write_file_durable(
                &RealDisk,
                &folder.path().join(name),
                text.as_bytes(),
                false,
            )
            .unwrap();
        };
        let reason = |text: &str, services| {
            beyond_the_file(&Documents::new(text).read().unwrap().unwrap(), Some(&path), services)
        };
        let plain = "services: {web: {build: .}, db: {image: db, environment: {A: $B}}}";
        write("compose.yaml", plain);
        write(".env", "B=1");
        let profiles = "services: {web: {image: web, profiles: [debug]}}";
        for (text, services, expected) in [
            (plain, Services::Started, None),
            ("services: {web: {image: 'web:$TAG'}}", Services::Named, Some("a variable")),
            ("services: {web: {extends: {file: a.yaml, service: b}}}", Services::Named, Some("`extends`")),
            ("include: [db.yaml]", Services::Named, Some("`include`")),
            ("{include: [ci.yaml], test: {image: rust}}", Services::Named, None),
            (profiles, Services::Started, Some("`profiles`")),
            (profiles, Services::Named, None),
        ] {
            assert_eq!(reason(text, services), expected, "{text}");
        }
        write("compose.override.yaml", "");
        assert_eq!(reason(plain, Services::Started), Some("an override file"));
        write(".env", "COMPOSE_PROJECT_NAME=shop");
        assert_eq!(reason(plain, Services::Started), Some("settings of compose in its `.env`"));
    }

    #[test]
    fn merged_keys_count_as_those_of_the_service() {
        let text = "x-built: &built {build: .}\nx-named: &named {image: a}\n\
                    services:\n  web: {<<: *built}\n  api: {<<: [*built, *named]}\n";
        assert_eq!(built_images(text, Path::new("/shop/compose.yaml"), None), ["shop-web"]);
    }
}
