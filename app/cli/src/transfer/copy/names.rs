//! The arguments of `dockless copy`: which images they select, and what these are called at the target.

use dockless_config::failure::Failure;
use dockless_oci::target::Target;
use dockless_oci::{Reference, RepositoryName, Tag};
use dockless_registry::access::Pattern;
use dockless_sync::{ImageSet, Route};

use crate::transfer::image_list::ImagePattern;

/// What is copied.
#[derive(Debug)]
pub(super) enum Selection {
    /// One image, with its tag at the target.
    Image(Route, Reference, Option<Tag>),
    /// The tags of one repository that match.
    Tags(Route, Pattern),
    /// Images of the repositories that match.
    Set(ImageSet),
}

/// The address that an argument begins with, by the rules of docker; `None` if it names images of this node.
pub(super) fn address(argument: &str) -> Option<&str> {
    let argument = argument.strip_prefix("docker://").unwrap_or(argument);
    let is_host = |host: &str| host.contains(['.', ':']) || host == "localhost";
    let is_address = match argument.split_once('/') {
        _ if argument.contains("://") => true,
        Some((first, _)) => is_host(first) && !first.contains('*'),
        // `app:1` is an image, and `registry.lan:5000` is not.
        None => {
            let (name, port) =
                argument.rsplit_once(':').filter(|_| !argument.ends_with(']')).unwrap_or((argument, "0"));
            is_host(name) && !name.contains(['*', '@']) && port.parse::<u16>().is_ok()
        }
    };
    is_address.then_some(argument)
}

/// On docker.io, a repository without a namespace is an official image.
pub(super) fn with_library(path: &str) -> String {
    let is_official = !path.is_empty() && !path.contains('/') && !path.starts_with('*');
    if is_official { format!("library/{path}") } else { path.to_owned() }
}

fn usage(error: impl ToString) -> Failure {
    Failure::usage(error.to_string())
}

/// A name that has no address before it.
fn parse(text: &str) -> Result<Target, Failure> {
    if crate::target::without_host(text) != text {
        return Err(Failure::usage(format!("`{text}` is no name of a repository")));
    }
    Ok(text.parse()?)
}

impl Selection {
    /// `source` and `target` are the arguments without their addresses.
    pub(super) fn new(source: &str, target: &str) -> Result<Self, Failure> {
        let source = if source.is_empty() || source.ends_with('/') {
            format!("{source}**")
        } else {
            source.to_owned()
        };
        let (name, tags) = source.split_once(':').unwrap_or((&source, "*"));
        let is_prefix = target.is_empty() || target.ends_with('/');
        let to = Some(target.trim_end_matches('/')).filter(|to| !to.is_empty()).map(parse).transpose()?;
        let has_reference = to.as_ref().is_some_and(|to| to.reference.is_some());
        let is_one_image = name.contains('@') || !(name.contains('*') || tags.contains('*'));
        if has_reference && (is_prefix || !is_one_image) {
            return Err(Failure::usage(format!("`{source}` may be several images, but `{target}` is one"))
                .hint("give the source a tag, or the target none"));
        }
        if let Some(star) = name.find('*') {
            // A path at the target replaces the one before the pattern.
            let directory = name[..star].rfind('/').filter(|_| to.is_some()).map_or(0, |at| at + 1);
            ImagePattern::parse(&source)?;
            let ImagePattern { repositories, tags } = ImagePattern::parse(&source[directory..])?;
            return Ok(Self::Set(ImageSet::new(vec![repositories], vec![tags], &name[..directory], target)));
        }
        let from = parse(if is_one_image { &source } else { name })?;
        let repository = match &to {
            None => from.repository.clone(),
            Some(_) if is_prefix => {
                let last = from.repository.as_str().rsplit('/').next().unwrap_or_default();
                RepositoryName::parse(&format!("{target}{last}")).map_err(usage)?
            }
            Some(to) => to.repository.clone(),
        };
        let route = Route { from: from.repository, to: repository, signature_tags: None };
        let Some(image) = from.reference else {
            return Ok(Self::Tags(route, ImagePattern::parse(&source)?.tags));
        };
        let tag = match (to.and_then(|to| to.reference), &image) {
            (Some(Reference::Tag(tag)), _) => Some(tag),
            (Some(digest), _) if digest != image => {
                return Err(Failure::usage(format!("`{target}` has a digest, which only the image decides"))
                    .hint("give the target a tag, or nothing after its repository"));
            }
            (_, Reference::Tag(tag)) => Some(tag.clone()),
            (_, Reference::Digest(_)) => None,
        };
        Ok(Self::Image(route, image, tag))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_told_from_images_of_this_node() {
        for text in [
            "ghcr.io/a",
            "localhost/a",
            "nas:5000/a:1",
            "old.lan",
            "old.lan:5000",
            "http://nas",
            "[::1]:5000",
            "localhost:1",
        ] {
            assert_eq!(address(text), Some(text));
        }
        for text in [
            "app",
            "app:1",
            "you/app:1.0",
            "app:1.0",
            "/corp.example/app",
            "**",
            "*:v1.*",
            "a.b@sha256:0",
            "/",
        ] {
            assert_eq!(address(text), None, "{text}");
        }
        assert_eq!(address("docker://quay.io/a"), Some("quay.io/a"));
    }

    #[test]
    fn the_target_names_a_repository_or_a_path() {
        let read = |source, target| match Selection::new(source, target).unwrap() {
            Selection::Image(route, image, tag) => {
                format!("{} {image} {} {}", route.from, route.to, tag.unwrap())
            }
            Selection::Tags(route, tags) => format!("{} {} {}", route.from, tags.as_str(), route.to),
            Selection::Set(_) => "set".to_owned(),
        };
        for (source, target, expected) in [
            ("a/b:1", "", "a/b 1 a/b 1"),
            ("a/b:1", "c", "a/b 1 c 1"),
            ("a/b:1", "c/d:2", "a/b 1 c/d 2"),
            ("a/b", "c/", "a/b * c/b"),
            ("a/b:v*", "c", "a/b v* c"),
            ("a/*:1", "c", "set"),
            ("", "", "set"),
        ] {
            assert_eq!(read(source, target), expected);
        }
        for (source, target) in
            [("a", "b:1"), ("a/*", "b:1"), ("a:1", "b:1/"), ("A:1", ""), ("a:1", "h:1/b"), ("a/***", "")]
        {
            assert!(Selection::new(source, target).is_err(), "{source} {target}");
        }
    }
}
