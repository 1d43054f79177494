//! The names that compose gives the images of services that have `build` and no `image`.

use std::collections::BTreeMap;
use std::path::Path;

use saphyr_parser::{Event, Parser};

/// The keys by which a service has its image from elsewhere.
const NAMING_KEYS: [&str; 3] = ["image", "<<", "extends"];

/// `PROJECT-SERVICE` for each of them in the file at `path`. `project` wins over the `name` in it, and that over the
/// name of its folder.
pub(super) fn built_images(text: &str, path: &Path, project: Option<&str>) -> Vec<String> {
    let (mut name, mut services) = (None, BTreeMap::<String, Vec<String>>::new());
    visit_keys(text, |keys, value| match keys {
        [key] if key == "name" => name = value.map(str::to_owned),
        [section, service, key] if section == "services" => {
            services.entry(service.clone()).or_default().push(key.clone());
        }
        _ => {}
    });
    let of_folder = || {
        let path = std::path::absolute(path).ok()?;
        let name = path.parent()?.file_name()?.to_string_lossy().to_lowercase();
        let name = name.replace(|one: char| !one.is_ascii_alphanumeric() && !"-_".contains(one), "");
        Some(name.trim_start_matches(['-', '_']).to_owned())
    };
    let project = project.filter(|name| !name.is_empty()).map(str::to_owned).or(name).or_else(of_folder);
    services.retain(|_, keys| {
        keys.iter().any(|key| key == "build") && !keys.iter().any(|key| NAMING_KEYS.contains(&key.as_str()))
    });
    let project = project.unwrap_or_default();
    services.into_keys().map(|service| format!("{project}-{service}").to_lowercase()).collect()
}

/// Calls `visit` for each value in a mapping, with the keys that lead to it, and its text if it has one.
fn visit_keys(text: &str, mut visit: impl FnMut(&[String], Option<&str>)) {
    // For each open collection: whether it is a mapping, and the key whose value comes next.
    let mut open = Vec::<(bool, Option<String>)>::new();
    for (event, _) in Parser::new_from_str(text).map_while(Result::ok) {
        let (text, begins) = match &event {
            Event::Scalar(text, ..) => (Some(&**text), None),
            Event::Alias(_) => (None, None),
            Event::MappingStart(..) => (None, Some(true)),
            Event::SequenceStart(..) => (None, Some(false)),
            Event::MappingEnd | Event::SequenceEnd => {
                open.pop();
                if let Some((_, key)) = open.last_mut() {
                    *key = None;
                }
                continue;
            }
            _ => continue,
        };
        if let (Some((true, key @ None)), None) = (open.last_mut(), begins) {
            *key = Some(text.unwrap_or_default().to_owned());
            continue;
        }
        visit(&Vec::from_iter(open.iter().map(|(_, key)| key.clone().unwrap_or_default())), text);
        match (begins, open.last_mut()) {
            (Some(is_mapping), _) => open.push((is_mapping, None)),
            (None, Some((_, key))) => *key = None,
            (None, None) => {}
        }
    }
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
}
