//! The names that compose gives the images of services that have `build` and no `image`.

use std::path::Path;

use dockless_config::yaml::{Documents, Node};

/// The keys by which a service has its image from elsewhere.
const NAMING_KEYS: [&str; 2] = ["image", "extends"];

/// `PROJECT-SERVICE` for each of them in the file at `path`. `project` wins over the `name` in it, and that over the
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
        if keys.get("build").is_some() && NAMING_KEYS.iter().all(|key| keys.get(key).is_none()) {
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
    fn merged_keys_count_as_those_of_the_service() {
        let text = "x-built: &built {build: .}\nx-named: &named {image: a}\n\
                    services:\n  web: {<<: *built}\n  api: {<<: [*built, *named]}\n";
        assert_eq!(built_images(text, Path::new("/shop/compose.yaml"), None), ["shop-web"]);
    }
}
