//! `dockless send` without a target.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dockless_config::failure::Failure;
use dockless_runtime::shutdown;
use dockless_send::{ImageSource, Offer, lan_addresses};
use serde_json::json;
use tokio::net::TcpListener;

use super::{Run, interruption};
use crate::terminal::output;

/// Offers an image until the process is interrupted.
pub(super) async fn offer(run: &Arc<Run>, source: ImageSource) -> Result<(), Failure> {
    let listen = run.command.listen.unwrap_or((Ipv4Addr::UNSPECIFIED, 0).into());
    let unusable = |error| Failure::failed(format!("cannot listen on {listen}: {error}"));
    let listener = TcpListener::bind(listen).await.map_err(unusable)?;
    let bound = listener.local_addr().map_err(unusable)?;
    let addresses = if bound.ip().is_unspecified() { lan_addresses() } else { vec![bound.ip()] };
    if addresses.is_empty() {
        return Err(Failure::failed("this machine has no IPv4 address in a network")
            .hint("connect it, or name an address with `--listen`"));
    }
    let (name, origin) = (source.name.to_string(), source.origin.clone());
    let prepare = move |run: &Run, _: &_| {
        Offer::prepare(&run.runtime, &run.scratch, &source, run.command.platform.as_ref(), &run.counters)
    };
    let offer = run.blocking(&format!("compressing {name}"), prepare).await??;
    let url = |ip| format!("http://{}{}", SocketAddr::new(ip, bound.port()), offer.path);
    let urls = Vec::from_iter(addresses.into_iter().map(url));
    let Offer { id, manifest, platform, bytes, .. } = &offer;
    if run.command.node.json {
        let platform = platform.to_string();
        output::json(
            &json!({"image": name, "source": origin, "platform": platform, "id": id, "manifest": manifest, "bytes": bytes, "urls": urls}),
        )?;
    } else {
        let size = output::size(*bytes);
        output::note(&format!(
            "{name} of {origin} ({platform}, {size}) is offered until Ctrl-C. Visitors run:"
        ));
        output::note("");
        output::line(&format!("curl -fg {} | docker load", urls[0]))?;
        let (id, manifest) = (output::digits(id), output::digits(manifest));
        output::note("");
        output::note(&format!(
            "`docker images` then shows the id {id}, or {manifest} with the containerd image store."
        ));
        if urls.len() > 1 {
            output::note(&format!("In other networks, the address is {}", urls[1..].join(" or ")));
        }
    }
    let downloads = AtomicU64::new(0);
    let on_download =
        move || output::note(&format!("downloads: {}", downloads.fetch_add(1, Ordering::Relaxed) + 1));
    let (_serving, stopped) = shutdown();
    tokio::select! {
        () = offer.serve(run.runtime.clone(), listener, Arc::new(on_download), stopped) => Ok(()),
        interrupted = interruption() => interrupted,
    }
}
