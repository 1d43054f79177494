//! Finds the names of images in a text: a plain list, or the `image` keys of Kubernetes manifests and compose files.

use std::collections::{HashMap, HashSet};

use dockless_oci::target::{Target, TargetError};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_registry::public_name::{DOCKER, is_docker, is_host};
use saphyr_parser::{Event, Parser};

use super::ImageList;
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
    #[error("line {}: it is neither a list of names nor YAML: {}", .0.marker().line(), .0.info())]
    Syntax(#[from] saphyr_parser::ScanError),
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

/// A collection that is being read.
#[derive(Default)]
struct Open {
    is_mapping: bool,
    /// The key whose value comes next.
    key: Option<String>,
    /// For the value of `image`: its keys that have texts.
    parts: Option<HashMap<String, String>>,
    /// The previous text in it: the flag before its value, or the name of a variable.
    previous: String,
}

/// Names with their lines.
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
    let mut mentioned = Vec::new();
    let (mut open, mut anchors, mut names) =
        (Vec::<Open>::new(), HashMap::<usize, String>::new(), Vec::new());
    for event in Parser::new_from_str(text) {
        let (event, span) = event?;
        let line = span.start.line();
        let is_image = open.last().is_some_and(|last| last.key.as_deref() == Some("image"));
        let text = match event {
            Event::MappingStart(..) | Event::SequenceStart(..) => {
                let is_mapping = matches!(event, Event::MappingStart(..));
                open.push(Open { is_mapping, parts: is_image.then(HashMap::new), ..Open::default() });
                continue;
            }
            Event::MappingEnd | Event::SequenceEnd => {
                let parts = open.pop().and_then(|closed| closed.parts).unwrap_or_default();
                names.extend(joined(&parts, line)?.map(|name| (line, name)));
                String::new()
            }
            Event::Scalar(text, _, anchor, _) => {
                anchors.insert(anchor, text.to_string());
                text.trim().to_owned()
            }
            Event::Alias(anchor) => anchors.get(&anchor).cloned().unwrap_or_default(),
            _ => continue,
        };
        let may_mention = open
            .iter()
            .filter_map(|one| one.key.as_deref())
            .any(|key| MENTIONING_KEYS.contains(&key) || key.ends_with("Image"));
        let Some(last) = open.last_mut() else { continue };
        let is_value = !last.is_mapping || last.key.is_some();
        if is_value && may_mention && !is_image {
            let label = last.key.as_ref().filter(|key| *key != "value").unwrap_or(&last.previous);
            mentioned.extend(mentions(&text, label).into_iter().map(|image| (line, image)));
            last.previous.clone_from(&text);
        }
        if !last.is_mapping {
            continue;
        }
        match (last.key.take(), &mut last.parts) {
            (None, _) => last.key = Some(text),
            _ if ["", "~", "null"].contains(&text.as_str()) => {}
            _ if is_image => names.push((line, text)),
            (Some(key), Some(parts)) => drop(parts.insert(key, text)),
            (Some(_), None) => {}
        }
    }
    Ok(FoundNames { names, mentioned })
}

/// The image of a volume, or one that is written in parts. A schema that describes an `image` has none of these keys.
fn joined(parts: &HashMap<String, String>, line: usize) -> Result<Option<String>, ListError> {
    let Some(repository) = parts.get("repository") else { return Ok(parts.get("reference").cloned()) };
    let part = |key: &str, before: &str, after: &str| {
        parts.get(key).map_or(String::new(), |text| format!("{before}{text}{after}"))
    };
    let version = part("tag", ":", "") + &part("digest", "@", "");
    if version.is_empty() {
        return Err(ListError::NoTag(line, repository.clone()));
    }
    Ok(Some(format!("{}{repository}{version}", part("registry", "", "/"))))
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
