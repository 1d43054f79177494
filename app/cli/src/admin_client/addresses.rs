//! Refuses arguments that name another machine than the one on which a command would act.
//!
//! Commands drop `HOST:PORT/` from the name of an image, so that the name for `docker push` works here too, and take
//! every path as a local one. This check runs before each of them.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Arg, ArgMatches, Command, FromArgMatches as _};
use dockless_config::failure::{Exit, Failure};
use dockless_oci::target::without_host;
use dockless_rest::operations as op;
use dockless_runtime::disk::RealDisk;
use dockless_runtime::{Disk as _, Runtime, timeout};

use super::remote::Remote;
use crate::NodeArgs;

/// The placeholders in `--help` of arguments that name images.
const IMAGE_ARGUMENTS: [&str; 9] = [
    "IMAGE",
    "NEW",
    "PATH|IMAGE",
    "PREFIX",
    "REPOSITORY",
    "REPOSITORY[:TAG]",
    "REPOSITORY|DIGEST",
    "SOURCE",
    "TARGET",
];

/// The commands whose images may have the name of any registry.
const TAKE_ANY_HOST: [&str; 2] = ["copy", "send"];

/// The commands that also take the images of upstreams under their public names.
const TAKE_UPSTREAMS: [&str; 2] = ["export", "prefetch"];

/// For `import` and `export` with an address.
const COPY_HINT: &str = "`dockless copy SOURCE TARGET` copies images from and to other registries";

/// The time limit for resolving a host name. A user waits for it.
const RESOLVED_WITHIN: Duration = Duration::from_secs(5);

/// A name without what helm and skopeo write before it.
pub(crate) fn without_scheme(text: &str) -> &str {
    text.strip_prefix("docker://").or(text.strip_prefix("oci://")).unwrap_or(text)
}

/// Checks the arguments of the command that `matches` selects.
///
/// # Errors
/// A usage error for an image of another registry, or a path that is an address.
pub(crate) fn check(command: &Command, matches: &ArgMatches) -> Result<(), Failure> {
    let (command, matches) = selected(command, matches);
    if TAKE_ANY_HOST.contains(&command.get_name()) {
        return Ok(());
    }
    let (mut images, is_transfer) = (Vec::new(), matches!(command.get_name(), "import" | "export"));
    for argument in command.get_arguments() {
        let id = argument.get_id().as_str();
        if let Ok(Some(mut paths)) = matches.try_get_many::<PathBuf>(id) {
            paths.try_for_each(|path| check_path(path, is_transfer && matches!(id, "path" | "to")))?;
        } else if names_images(argument) {
            images.extend(matches.get_raw(id).into_iter().flatten().filter_map(|value| value.to_str()));
        }
    }
    // A signature may name any registry, and a digest is the same image in all of them.
    let is_signed_name = |image: &str| command.get_name() == "sign" && image.contains('@');
    let takes_upstreams = TAKE_UPSTREAMS.contains(&command.get_name());
    if takes_upstreams {
        images = images.into_iter().map(without_scheme).collect();
    }
    images.retain(|image| address_of(image).is_some() && !is_signed_name(image));
    if images.is_empty() {
        return Ok(());
    }
    let node = NodeArgs::from_arg_matches(matches).map_err(|error| Failure::usage(error.to_string()))?;
    crate::block_on(check_images(&node, &images, takes_upstreams)).map_err(|failure| match &failure.hint {
        Some(hint) if is_transfer && failure.exit == Exit::Usage => {
            let hint = format!("{COPY_HINT}; {hint}");
            failure.hint(hint)
        }
        _ => failure,
    })
}

/// The command line with `:443` or `:80` after each host of an image that is a public name of the node; `None` if there is
/// none. Without its port, a host is taken for the beginning of a repository, as `docker.io` is.
pub(crate) fn with_default_ports(command: &Command, matches: &ArgMatches) -> Option<Vec<OsString>> {
    let (command, matches) = selected(command, matches);
    let arguments = command
        .get_arguments()
        .filter(|one| names_images(one) && !TAKE_ANY_HOST.contains(&command.get_name()));
    let values = arguments.flat_map(|one| matches.get_raw(one.get_id().as_str()).into_iter().flatten());
    let images = values.filter_map(|value| value.to_str()?.split_once('/'));
    let images = Vec::from_iter(images.filter(|(host, _)| host.contains('.') && !host.contains(':')));
    if images.is_empty() {
        return None;
    }
    // The command itself reports a node that cannot be reached.
    let node = NodeArgs::from_arg_matches(matches).ok()?;
    let status = async { node.connect().await?.ask_optional(op::ShowStatus::at()).await };
    let (mut names, upstreams) =
        crate::block_on(status).ok()?.map(|status| (status.names, status.upstreams)).unwrap_or_default();
    names.extend(node.remote.as_ref().map(Remote::address));
    let completed = |(host, rest): &(&str, &str)| {
        let is_own = |address: &String| names.iter().any(|name| name.eq_ignore_ascii_case(address));
        let address = [443, 80].map(|port| format!("{host}:{port}")).into_iter().find(is_own)?;
        let is_mirrored = upstreams.iter().any(|upstream| upstream.name == *host);
        (!is_mirrored)
            .then(|| (OsString::from(format!("{host}/{rest}")), OsString::from(format!("{address}/{rest}"))))
    };
    let completed = Vec::from_iter(images.iter().filter_map(completed));
    let replaced = |word: OsString| match completed.iter().find(|(typed, _)| *typed == word) {
        Some((_, whole)) => whole.clone(),
        None => word,
    };
    (!completed.is_empty()).then(|| std::env::args_os().map(replaced).collect())
}

/// The innermost subcommand, with its arguments.
fn selected<'a>(mut command: &'a Command, mut matches: &'a ArgMatches) -> (&'a Command, &'a ArgMatches) {
    while let Some((name, inner)) = matches.subcommand() {
        let Some(subcommand) = command.find_subcommand(name) else { break };
        (command, matches) = (subcommand, inner);
    }
    (command, matches)
}

fn names_images(argument: &Arg) -> bool {
    let given = argument.get_value_names().and_then(<[_]>::first).map(ToString::to_string);
    IMAGE_ARGUMENTS.contains(&given.unwrap_or_else(|| argument.get_id().as_str().to_uppercase()).as_str())
}

/// The `HOST:PORT` before the name of an image.
fn address_of(image: &str) -> Option<&str> {
    image.strip_suffix(without_host(image))?.strip_suffix('/')
}

async fn check_images(node: &NodeArgs, images: &[&str], takes_upstreams: bool) -> Result<(), Failure> {
    let mut accepted = Vec::new();
    for (image, address) in images.iter().filter_map(|image| Some((*image, address_of(image)?))) {
        if address.ends_with(':') {
            let hint = format!("leave out `{address}//`");
            return Err(Failure::usage(format!("`{image}` is a URL, and no name of an image")).hint(hint));
        }
        let is_accepted = accepted.contains(&address)
            || is_address_of(node, address).await?
            || (takes_upstreams && is_upstream_of(node, address).await?);
        if !is_accepted {
            let upstream = if takes_upstreams {
                format!("to mirror it, give the node `--upstream {address}`; ")
            } else {
                String::new()
            };
            let own =
                node.remote.as_ref().map_or_else(|| "the node on this machine".to_owned(), Remote::to_string);
            let message = format!("`{image}` is an image of {address}, but this command acts on {own}");
            return Err(Failure::usage(message).hint(format!(
                "{upstream}for a node at that address, add `--host {address}`; for this one, write `{}`, or set its \
                 `http.public_url` if the address leads to it",
                without_host(image)
            )));
        }
        accepted.push(address);
    }
    Ok(())
}

async fn is_upstream_of(node: &NodeArgs, address: &str) -> Result<bool, Failure> {
    let status = node.connect().await?.ask_optional(op::ShowStatus::at()).await?;
    let name = address.replace(':', "_");
    Ok(status.is_some_and(|status| status.upstreams.iter().any(|upstream| upstream.name == name)))
}

/// Whether `address` is known to lead to the node. It is resolved, but never connected to.
async fn is_address_of(node: &NodeArgs, address: &str) -> Result<bool, Failure> {
    if node.remote.as_ref().is_some_and(|remote| remote.address().eq_ignore_ascii_case(address)) {
        return Ok(true);
    }
    let status = node.connect().await?.ask_optional(op::ShowStatus::at()).await?;
    // On another machine only administrators get the status; the others have the address in `--host`.
    let (names, listeners) = status.map(|status| (status.names, status.listeners)).unwrap_or_default();
    if names.iter().any(|name| name.eq_ignore_ascii_case(address)) {
        return Ok(true);
    }
    let typed = resolve(address).await;
    if let Some(remote) = &node.remote {
        return Ok(resolve(&remote.address()).await.iter().any(|own| typed.contains(own)));
    }
    let machine = dockless_tls::machine_names(&RealDisk, &[]);
    let is_local = |typed: &SocketAddr| typed.ip().is_loopback() || machine.contains(&typed.ip().to_string());
    let mut listeners =
        listeners.iter().filter_map(|url| url.split_once("://")?.1.parse::<SocketAddr>().ok());
    Ok(listeners.any(|own| {
        let takes_all = |typed: &SocketAddr| own.ip().is_unspecified() && own.port() == typed.port();
        typed.iter().any(|typed| *typed == own || (takes_all(typed) && is_local(typed)))
    }))
}

/// The socket addresses of `HOST:PORT`; none if it cannot be resolved.
async fn resolve(address: &str) -> Vec<SocketAddr> {
    match timeout(&*Runtime::real().clock, RESOLVED_WITHIN, tokio::net::lookup_host(address)).await {
        Ok(Ok(found)) => found.collect(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

/// Refuses an address where a path is expected, unless a local directory of that name exists. Where the user
/// `may_mean_registry`, the name of an image with its host counts as an address too.
fn check_path(path: &Path, may_mean_registry: bool) -> Result<(), Failure> {
    let Some(text) = path.to_str() else { return Ok(()) };
    let first = text.split('/').next().unwrap_or_default();
    if !(looks_like_address(text) || (may_mean_registry && begins_with_host(text)))
        || RealDisk.stat(Path::new(first)).is_ok()
    {
        return Ok(());
    }
    let copy = if may_mean_registry { format!("{COPY_HINT}; here, ") } else { String::new() };
    Err(Failure::usage(format!("`{text}` is an address, but this argument is a path on this machine"))
        .hint(format!("{copy}give a local path; if it really has this name, write `./{text}`")))
}

/// Whether a text is `DOMAIN/...` or `DOMAIN:PORT`.
fn begins_with_host(text: &str) -> bool {
    let is_word = |last: &str| last.len() > 1 && last.bytes().all(|byte| byte.is_ascii_lowercase());
    match (text.split_once('/'), text.split_once(':')) {
        (Some((first, rest)), _) => {
            let is_domain =
                first.rsplit_once('.').is_some_and(|(name, last)| !name.is_empty() && is_word(last));
            is_domain && !rest.is_empty() && !rest.ends_with(".tar")
        }
        (None, Some((host, port))) => {
            (host.contains('.') || host == "localhost") && port.parse::<u16>().is_ok()
        }
        (None, None) => false,
    }
}

/// Whether a text is `SCHEME://...`, `HOST:/PATH`, `USER@HOST:PATH` or `HOST:PORT/...`.
fn looks_like_address(text: &str) -> bool {
    let (first, has_more) = text.split_once('/').map_or((text, false), |(first, _)| (first, true));
    let Some((host, port)) = first.rsplit_once(':') else { return false };
    (has_more && (port.is_empty() || port.parse::<u16>().is_ok()))
        || (host.contains('@') && !host.ends_with("@sha256"))
}

/// Parses the name of an account, or the id of a token, which becomes one segment of a request's path.
///
/// # Errors
/// With these characters, the request would be about something else.
pub(crate) fn path_segment(text: &str) -> Result<String, NotASegment> {
    if text.is_empty() || text.contains(['/', '?', '#']) { Err(NotASegment) } else { Ok(text.to_owned()) }
}

/// See [`path_segment`].
#[derive(Debug, thiserror::Error)]
#[error("a name is not empty, and has no `/`, `?` or `#`")]
pub(crate) struct NotASegment;

#[cfg(test)]
mod tests {
    use dockless_oci::target::Target;

    use super::*;

    #[test]
    fn addresses_are_told_from_paths() {
        for text in
            ["s3://bucket/a", "https://nas", "nas:/backups", "me@nas:backups", "nas:5000/app", "[::1]:5000/a"]
        {
            assert!(looks_like_address(text), "{text}");
        }
        for text in
            ["backup", "/srv/a:5000/b", "./nas:/b", "app:1.tar", "app:1", "at-10:30", "app@sha256:00.tar"]
        {
            assert!(!looks_like_address(text), "{text}");
        }
    }

    #[test]
    fn every_argument_that_is_an_image_is_checked() {
        let (mut commands, mut found) = (vec![crate::command()], 0);
        let target = clap::builder::ValueParser::from(clap::value_parser!(Target)).type_id();
        while let Some(command) = commands.pop() {
            for argument in command.get_arguments().filter(|one| one.get_value_parser().type_id() == target) {
                assert!(names_images(argument), "{} of {}", argument.get_id(), command.get_name());
                found += 1;
            }
            commands.extend(command.get_subcommands().cloned());
        }
        assert!(found > 10, "{found}");
    }
}
