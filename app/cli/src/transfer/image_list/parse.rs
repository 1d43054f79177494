//! Finds the names of images in a text: a plain list, or the `image` keys of Kubernetes manifests and compose files.

use std::collections::HashSet;

use dockless_config::yaml::{Cause, Documents, Node, Value, YamlError};
use dockless_oci::target::{Target, TargetError};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_registry::public_name::{DOCKER, is_docker, is_host};

use super::{ImageList, compose};
use crate::admin_client::addresses::without_scheme;

/// The keys below which operators get the images that they start.
const MENTIONING_KEYS: [&str; 5] = ["args", "command", "data", "env", "environment"];

/// An image as engines name it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Listed {
    /// Its registry, if the name has one.
    pub(crate) host: Option<String>,
    /// Its repository as it was written, without the host.
    pub(crate) path: RepositoryName,
    /// Its repository on a node that mirrors its registry.
    pub(crate) repository: RepositoryName,
    /// The digest if there is one, as for engines.
    pub(crate) reference: Reference,
    /// The tag that it gets. In a list every image has one, because images without one are collected.
    pub(crate) tag: Option<Tag>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ListError {
    #[error("line {0}: {1}")]
    Name(usize, TargetError),
    #[error("line {0}: `{1}` has a variable; use the output of `docker compose config` or `helm template`")]
    Variable(usize, String),
    #[error("line {0}: the image `{1}` has no `tag`; use the output of `helm template`")]
    NoTag(usize, String),
    #[error("line {0}: it is neither a list of names nor YAML: {1}")]
    Syntax(usize, String),
    #[error(transparent)]
    Yaml(YamlError),
}

impl From<YamlError> for ListError {
    fn from(error: YamlError) -> Self {
        match error.cause {
            Cause::Syntax(cause) => Self::Syntax(error.line, cause),
            _ => Self::Yaml(error),
        }
    }
}

impl Listed {
    pub(crate) fn parse(text: &str) -> Result<Self, TargetError> {
        let text = without_scheme(text);
        let (host, rest) = match text.split_once('/') {
            Some((first, rest)) if is_docker(first) => (Some(DOCKER.to_owned()), rest),
            Some((first, rest)) if is_host(first) || first.contains(':') => {
                (Some(first.to_ascii_lowercase()), rest)
            }
            _ => (None, text),
        };
        let Target { repository: path, reference } = rest.parse()?;
        let tag = match rest.split('@').next().unwrap_or_default().parse::<Target>()?.reference {
            Some(Reference::Tag(tag)) => Some(tag),
            _ => None,
        };
        let latest = || "latest".parse().map_err(|error| TargetError::Tag("latest".to_owned(), error));
        let (reference, tag) = match reference {
            Some(reference) => (reference, tag),
            None => (Reference::Tag(latest()?), Some(latest()?)),
        };
        let registry = host.as_deref().unwrap_or(DOCKER).replace(':', "_");
        let library = if registry == DOCKER && !path.as_str().contains('/') { "library/" } else { "" };
        let name = format!("{registry}/{library}{path}");
        let repository = name.parse().map_err(|error| TargetError::Repository(name.clone(), error))?;
        Ok(Self { host, path, repository, reference, tag })
    }

    pub(crate) fn target(&self) -> Target {
        Target { repository: self.repository.clone(), reference: Some(self.reference.clone()) }
    }

    /// Its tag, or else one that is made of its digest.
    pub(super) fn tag_or_pinned(&self) -> Option<Tag> {
        match (&self.tag, &self.reference) {
            (None, Reference::Digest(digest)) => pinned_tag(digest),
            _ => self.tag.clone(),
        }
    }
}

pub(super) fn list(text: &str) -> Result<ImageList, ListError> {
    let plain = plain(text);
    let (is_yaml, mut images, mut seen) = (plain.is_none(), Vec::new(), HashSet::new());
    let found = match plain {
        Some(names) => FoundNames { names, mentioned: Vec::new() },
        None => yaml(text)?,
    };
    for (line, name) in found.names {
        if name.contains(['$', '{']) {
            return Err(ListError::Variable(line, name));
        }
        let image = Listed::parse(&name).map_err(|error| ListError::Name(line, error))?;
        images.extend(seen.insert(image.clone()).then_some(image));
    }
    tag_pinned(&mut images);
    let mut mentioned = Vec::new();
    for (line, image) in found.mentioned {
        if seen.insert(image.clone()) {
            mentioned.push((line, Listed { tag: image.tag_or_pinned(), ..image }));
        }
    }
    Ok(ImageList { images, mentioned, is_yaml })
}

fn pinned_tag(digest: &Digest) -> Option<Tag> {
    format!("pinned-{:.12}", digest.hex()).parse().ok()
}

/// Gives a tag of its own to each image with a digest that has none, or whose tag the list needs for another one.
fn tag_pinned(images: &mut [Listed]) {
    let by_tag = images.iter().filter(|image| matches!(image.reference, Reference::Tag(_)));
    let mut taken =
        HashSet::<_>::from_iter(by_tag.map(|image| (image.repository.clone(), image.tag.clone())));
    for image in images {
        if let Reference::Digest(digest) = &image.reference
            && (image.tag.is_none() || !taken.insert((image.repository.clone(), image.tag.clone())))
        {
            image.tag = pinned_tag(digest);
        }
    }
}

/// The words of a text with their lines, unless it has other keys than `image`. So the output of `grep image:` is a list.
fn plain(text: &str) -> Option<Vec<(usize, String)>> {
    let mut names = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let words = line
            // Files that were joined by `cat` have their byte-order marks inside.
            .split(|one: char| one.is_whitespace() || [',', '\u{feff}'].contains(&one))
            .take_while(|word| !word.starts_with('#'));
        for word in words.filter(|word| !["", "-", "*", "---", "image:", "images:"].contains(word)) {
            if word.ends_with(':') || word.contains("\":") || word.starts_with('{') {
                return None;
            }
            names.push((number, word.trim_matches(['"', '\'', '[', ']']).to_owned()));
        }
    }
    names.retain(|(_, name)| !name.is_empty());
    Some(names)
}

/// Names with their lines.
#[derive(Default)]
struct FoundNames {
    /// The values of all `image` keys.
    names: Vec<(usize, String)>,
    mentioned: Vec<(usize, Listed)>,
}

/// The images with a tag or digest in the text of an argument or variable. Such a name needs its registry, unless its
/// flag, or the `label` of the text, speaks of an image.
fn mentions(text: &str, label: &str) -> Vec<Listed> {
    let mut found = Vec::new();
    let mut before = label;
    for word in
        text.split(|one: char| one.is_whitespace() || "=,\"'".contains(one)).filter(|word| !word.is_empty())
    {
        let has_version = word.rsplit('/').next().is_some_and(|last| last.contains(':'));
        if has_version
            && !word.contains("://")
            && let Ok(image) = Listed::parse(word)
            && (image.host.is_some() || before.to_ascii_lowercase().contains("image"))
        {
            found.push(image);
        }
        before = word;
    }
    found
}

fn yaml(text: &str) -> Result<FoundNames, ListError> {
    let mut found = FoundNames::default();
    let mut documents = Documents::new(text);
    while let Some(document) = documents.read()? {
        match compose::services(&document) {
            Some(services) => services.iter().try_for_each(|(_, service)| found.add_service(service))?,
            None => found.search(&document, false)?,
        }
    }
    Ok(found)
}

impl FoundNames {
    /// Adds the images of a service of compose. Its other keys named `image`, such as a variable, mean something else.
    fn add_service(&mut self, service: &Node) -> Result<(), ListError> {
        let volumes = match service.get("volumes").map(|volumes| &volumes.value) {
            Some(Value::Sequence(volumes)) => &volumes[..],
            _ => &[],
        };
        let of_images =
            volumes.iter().filter(|volume| volume.get("type").and_then(Node::text) == Some("image"));
        for image in
            service.get("image").into_iter().chain(of_images.filter_map(|volume| volume.get("source")))
        {
            self.names.extend(image_name(image)?.map(|name| (image.line, name)));
        }
        let mut others = Self::default();
        others.search(service, false)?;
        self.mentioned.extend(others.mentioned);
        Ok(())
    }

    /// Adds the names below `node`. `may_mention`: whether a key above it is one of those that mention images.
    fn search(&mut self, node: &Node, may_mention: bool) -> Result<(), ListError> {
        let children: Vec<_> = match &node.value {
            Value::Sequence(items) => items.iter().map(|item| (None, item)).collect(),
            _ => node.entries().iter().map(|(key, value)| (Some(&**key), value)).collect(),
        };
        // The flag before its value, or the name of a variable.
        let mut previous = "";
        for (key, child) in children {
            let may_mention = may_mention
                || key.is_some_and(|key| MENTIONING_KEYS.contains(&key) || key.ends_with("Image"));
            if key == Some("image") {
                self.names.extend(image_name(child)?.map(|name| (child.line, name)));
            } else if may_mention {
                let label = key.filter(|key| *key != "value").unwrap_or(previous);
                previous = child.text().unwrap_or_default();
                self.mentioned.extend(mentions(previous, label).into_iter().map(|image| (child.line, image)));
            }
            self.search(child, may_mention)?;
        }
        Ok(())
    }
}

/// The name in the value of `image`: a text, the image of a volume, or one that is written in parts. A schema that
/// describes an `image` has none of these keys.
fn image_name(image: &Node) -> Result<Option<String>, ListError> {
    let text = |node: &Node| {
        node.text().map(str::trim).filter(|text| !["", "~", "null"].contains(text)).map(str::to_owned)
    };
    let part = |key| image.get(key).and_then(text);
    let Some(repository) = part("repository") else { return Ok(part("reference").or(text(image))) };
    let registry = part("registry").map_or(String::new(), |registry| format!("{registry}/"));
    let tag = part("tag").map_or(String::new(), |tag| format!(":{tag}"));
    let digest = part("digest").map_or(String::new(), |digest| format!("@{digest}"));
    if tag.is_empty() && digest.is_empty() {
        return Err(ListError::NoTag(image.line, repository));
    }
    Ok(Some(format!("{registry}{repository}{tag}{digest}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> String {
        match list(text) {
            Ok(list) => Vec::from_iter(list.images.iter().map(|image| image.target().to_string())).join(" "),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn lists_are_read_as_people_and_programs_write_them() {
        for text in [
            "nginx\nquay.io/a/b:1",
            "# base\r\n  nginx:latest  # web\r\n\r\n- \"quay.io/a/b:1\",\r\nnginx\r\n",
            "index.docker.io/nginx quay.io/a/b:1",
            "      image: nginx\n  - image: 'quay.io/a/b:1'\n",
            "[\"nginx\", \"quay.io/a/b:1\"]",
            "x: &web nginx\nservices:\n  image:\n    image: *web\n  b: {image: quay.io/a/b:1, ports: [80]}\n",
            "---\n# Source\n---\nspec:\n  containers:\n  - image: nginx\n---\nimage: {registry: quay.io, repository: a/b, tag: 1}\n",
            "properties:\n  image: {type: string}\nimage: nginx\nvolumes:\n- image: {reference: quay.io/a/b:1}\n- image:\n",
            "image: nginx\nx: &x {registry: quay.io, repository: a/b, tag: 2}\ny: {image: {<<: *x, tag: 1}}\n",
            "x-a: &a {image: unused}\nservices:\n  a: {<<: *a, image: nginx, environment: {image: logo.png}, \
             volumes: [a:/a, {type: image, source: 'quay.io/a/b:1'}]}\n",
            r#"{"items":[{"image":"nginx"},{"image":"quay.io/a/b:1"}]}"#,
        ] {
            assert_eq!(read(text), "docker.io/library/nginx:latest quay.io/a/b:1", "{text}");
        }
        assert_eq!(read("nas:5000/a"), "nas_5000/a:latest");
    }

    #[test]
    fn images_in_arguments_and_variables_are_mentioned() {
        let text = "image: a:1\nargs: [--reloader=quay.io/a/b:1, --image, c:2, --listen=db:5432, https://a.io/b:1, a:1]\n\
                    env:\n- {name: SIDECAR_IMAGE, value: 'd/e:3'}\n- {name: CACHE, value: 'redis:6379'}\n\
                    description: such as quay.io/x/y:1\ninitImage: f:4\n";
        let mentioned =
            list(text).unwrap().mentioned.into_iter().map(|(line, image)| format!("{line} {}", image.path));
        assert_eq!(Vec::from_iter(mentioned), ["2 a/b", "2 c", "4 d/e", "7 f"]);
    }

    #[test]
    fn every_pinned_image_gets_a_tag_that_no_other_has() {
        let [one, two] = [1, 2].map(|digit| format!("@sha256:{}", digit.to_string().repeat(64)));
        let images = list(&format!("a:1{one} a:1 b:1{one} b:1{two} c{two}")).unwrap().images;
        let tags = Vec::from_iter(images.iter().map(|image| image.tag.as_ref().unwrap().as_str()));
        assert_eq!(tags, ["pinned-111111111111", "1", "1", "pinned-222222222222", "pinned-222222222222"]);
    }

    #[test]
    fn a_mistake_is_named_with_its_line() {
        for (text, cause) in [
            ("a\nNginx\n", "line 2: `Nginx`"),
            ("a:1\nb:\n", "line 2"),
            ("services:\n  a:\n    image: a:${TAG}\n    user: x", "line 3: `a:${TAG}` has a variable"),
            ("image:\n  repository: a\n", "has no `tag`"),
            ("a: [\n", "neither a list of names nor YAML"),
        ] {
            assert!(read(text).contains(cause), "{text}: {}", read(text));
        }
    }
}
