//! Sends a layer that a client pushes: as a delta if the link to the cluster is slow, and on from its offset after an
//! outage.
//!
//! The client's request stays one request, and gets the cluster's response to the last of ours. These all carry the
//! client's credentials. Whatever fails, the rest goes as the layer itself, at the offset that the upload has reached.

mod layer;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_oci::{Digest, RepositoryName};
use dockless_registry::{DELTA_MEDIA_TYPE, LayerDelta, LinkSpeed, PushedLayers};
use futures_util::future::Either;
use futures_util::lock::Mutex;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, header};

use self::layer::{Layer, Reader};
use crate::{Agent, Answer, Chunks, SendError, forward};

/// The possible bases about which the cluster is asked.
const BASES_TRIED: usize = 3;

/// A delta is given up if it has saved less than a tenth of so many bytes.
const TRIED_BYTES: u64 = 16 << 20;

/// How long a push waits for a cluster that does not answer, and the pause between the attempts.
const OUTAGE_MAX: Duration = Duration::from_secs(30);
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Whether a request to an upload sends a blob from its first byte, and not in chunks.
pub(crate) fn is_layer(call: &Call<'_>) -> bool {
    [Method::PATCH, Method::PUT].contains(call.method)
        && call.query.get("offset").is_none_or(|offset| offset == "0")
        && call.header(header::CONTENT_TYPE) != Some(DELTA_MEDIA_TYPE)
        && !call.headers.contains_key(header::CONTENT_RANGE)
        && !call.headers.contains_key(reply::AGENT)
}

type Sent = Result<Response<Chunks>, SendError>;

/// Whether the link has failed, also behind a proxy.
fn is_outage(sent: &Sent) -> bool {
    sent.as_ref().map_or(true, |answer| matches!(answer.status().as_u16(), 502 | 504))
}

/// One layer on its way to the cluster.
struct Push<'a> {
    agent: &'a Agent,
    call: &'a Call<'a>,
    /// That of the client's request.
    uri: &'a Uri,
    layer: Arc<Mutex<Layer>>,
    reader: Reader,
}

impl Agent {
    /// Passes on a request that [`is_layer`]. `copy` is the name of the agent's copies of `repository`.
    pub(crate) async fn push_layer(
        &self,
        call: &mut Call<'_>,
        uri: &Uri,
        repository: &RepositoryName,
        copy: &RepositoryName,
    ) -> Answer {
        let size = call.body.length();
        let body = match forward::read_body(call.body).await? {
            Either::Right(body) => body,
            small => {
                let answer = self.send(forward::request(call, uri, small)).await;
                return forward::relay(call, answer.map_err(|why| self.unreachable(why))?).await;
            }
        };
        let layers = call.registry.pushed_layers(copy).filter(|_| self.uplink.speed() != LinkSpeed::Fast);
        let incoming = match &layers {
            Some(layers) => layers.receive().await,
            None => None,
        };
        let layer = Arc::new(Mutex::new(Layer::new(self.runtime.clock.clone(), body, incoming)));
        let push = Push { agent: self, call, uri, layer: layer.clone(), reader: Reader::new(layer.clone()) };
        // A guest is most often far from its registry, an agent near.
        let is_slow = match self.uplink.speed() {
            LinkSpeed::Unknown => self.registries.is_guest(),
            speed => speed != LinkSpeed::Fast,
        };
        let mut answer = None;
        if let Some(layers) =
            layers.filter(|_| is_slow && self.uplink.allows_deltas(self.runtime.clock.monotonic()))
            && let Some((delta, size)) = push.find_delta(&layers, repository, size).await?
        {
            answer = Some(push.send_delta(&layers, delta, size).await?);
        }
        let answer = match answer {
            Some(answer) => answer,
            None => push.send_whole().await.map_err(|why| self.unreachable(why))?,
        };
        if answer.status().is_success() && self.uplink.speed() != LinkSpeed::Fast {
            let mut layer = layer.lock().await;
            let is_whole = layer.is_copied && (layer.is_complete || size == Some(layer.received));
            if let Some(copy) = layer.copy.take().filter(|_| is_whole) {
                copy.keep().await;
            }
        }
        forward::relay(call, answer).await
    }
}

impl Push<'_> {
    /// A request with the client's credentials, and without what its headers say about its body.
    fn request(
        &self,
        method: Method,
        uri: &Uri,
        body: Either<Bytes, Chunks>,
    ) -> Request<Either<Bytes, Chunks>> {
        let mut request = forward::request(self.call, uri, body);
        *request.method_mut() = method;
        request.headers_mut().remove(header::CONTENT_LENGTH);
        request
    }

    async fn ask(&self, method: Method, uri: &Uri) -> Result<Response<Chunks>, SendError> {
        self.agent.send(self.request(method, uri, Either::Left(Bytes::new()))).await
    }

    /// Passes the client's request on as it is, and measures the link.
    async fn send_whole(&self) -> Result<Response<Chunks>, SendError> {
        let clock = &self.agent.runtime.clock;
        let (began, waited) = (clock.monotonic(), self.layer.lock().await.waited);
        let request = forward::request(self.call, self.uri, Either::Right(self.reader.from(0)));
        let sent = self.agent.send(request).await;
        if is_outage(&sent) {
            return self.finish(self.send_rest(Some(sent)).await?).await;
        }
        if sent.as_ref().is_ok_and(|answer| answer.status().is_success()) {
            let layer = self.layer.lock().await;
            let took = clock.monotonic().saturating_sub(began + (layer.waited - waited));
            self.agent.uplink.note_transfer(layer.received, took);
        }
        sent
    }

    /// Appends what the upload lacks, again after each outage. `failed` is the result of the attempt before.
    async fn send_rest(&self, mut failed: Option<Sent>) -> Sent {
        let clock = &self.agent.runtime.clock;
        let (mut furthest, mut until) = (None, clock.monotonic() + OUTAGE_MAX);
        loop {
            if failed.is_some() {
                let can_go_on = self.reader.settle().await && clock.monotonic() < until;
                match failed.take_if(|_| !can_go_on) {
                    Some(failed) => return failed,
                    None => clock.sleep(RETRY_AFTER).await,
                }
            }
            let sent = match self.position().await {
                Ok(Ok((offset, location))) => {
                    if !self.layer.lock().await.has_from(offset)
                        && let Some(failed) = failed
                    {
                        return failed;
                    }
                    let rest =
                        self.request(Method::PATCH, &location, Either::Right(self.reader.from(offset)));
                    let sent = self.agent.send(rest).await;
                    if furthest.replace(offset).is_none_or(|before| before < offset) {
                        until = clock.monotonic() + OUTAGE_MAX;
                    }
                    sent
                }
                Ok(Err(refusal)) => Ok(refusal),
                Err(why) => Err(why),
            };
            // The server may not have noticed yet that the request before has broken off.
            let is_busy = |answer: &Response<Chunks>| matches!(answer.status().as_u16(), 409 | 416);
            if !is_outage(&sent) && !sent.as_ref().is_ok_and(is_busy) {
                return sent;
            }
            failed = Some(sent);
        }
    }

    /// The response for the client, after that to the last part of the layer.
    async fn finish(&self, appended: Response<Chunks>) -> Sent {
        if *self.call.method == Method::PATCH || !appended.status().is_success() {
            return Ok(appended);
        }
        self.ask(Method::PUT, self.uri).await
    }

    /// The delta from an earlier layer that the cluster has too, and the size of the layer.
    async fn find_delta(
        &self,
        layers: &PushedLayers,
        repository: &RepositoryName,
        size: Option<u64>,
    ) -> Result<Option<(LayerDelta, u64)>, ApiError> {
        // Only a client that may push gets to fill the disk.
        if layers.bases(size).await.is_empty() || !matches!(self.position().await, Ok(Ok((0, _)))) {
            return Ok(None);
        }
        let size = {
            // docker compresses while it pushes, and so cannot state a size.
            let mut layer = self.layer.lock().await;
            if !layer.fill(if size.is_some() { 0 } else { u64::MAX }).await? {
                return Ok(None);
            }
            size.unwrap_or(layer.received)
        };
        for base in layers.bases(Some(size)).await.into_iter().take(BASES_TRIED) {
            if self.cluster_has(repository, &base.0).await
                && let Some(delta) = layers.delta(&base, size).await
            {
                return Ok(Some((delta, size)));
            }
        }
        Ok(None)
    }

    async fn cluster_has(&self, repository: &RepositoryName, base: &Digest) -> bool {
        let Ok(blob) = format!("/v2/{repository}/blobs/{base}").parse() else { return false };
        self.ask(Method::HEAD, &blob).await.is_ok_and(|answer| answer.status().is_success())
    }

    /// The offset of the upload and its location, or the response that refuses them.
    async fn position(&self) -> Result<Result<(u64, Uri), Response<Chunks>>, SendError> {
        let answer = self.ask(Method::GET, &self.upload()).await?;
        let text = |name| answer.headers().get(name).and_then(|value| value.to_str().ok());
        // `0-0` is an empty upload.
        let last = text(header::RANGE).and_then(|range| range.rsplit_once('-')?.1.parse::<u64>().ok());
        let offset =
            last.map(|last| if last == 0 { 0 } else { last + 1 }).filter(|_| answer.status().is_success());
        let position = offset.zip(text(header::LOCATION).and_then(|location| location.parse().ok()));
        Ok(position.ok_or(answer))
    }

    /// The upload without an offset or a digest.
    fn upload(&self) -> Uri {
        self.uri.path().parse().unwrap_or_default()
    }

    /// Sends the windows as far as that works and pays, and then the rest. Returns the response for the client.
    async fn send_delta(
        &self,
        layers: &PushedLayers,
        mut delta: LayerDelta,
        size: u64,
    ) -> Result<Response<Chunks>, ApiError> {
        let (clock, unreachable) = (&self.agent.runtime.clock, |why| self.agent.unreachable(why));
        let (mut covered, mut sent, mut making, mut last) = (0, 0, Duration::ZERO, None);
        while let Some(needed) = delta.needs().filter(|_| covered < TRIED_BYTES || sent < covered / 10 * 9) {
            let mut layer = self.layer.lock().await;
            let is_filled = layer.fill(needed).await?;
            let Some(copy) = layer.copy.as_ref().filter(|_| is_filled) else { break };
            let began = clock.monotonic();
            let step = delta.advance(copy).await;
            making += clock.monotonic().saturating_sub(began);
            drop(layer);
            let Some((window, end)) = step else { continue };
            sent += window.len() as u64;
            let answer = self.send_window(window.into()).await.map_err(unreachable)?;
            if answer.status() != StatusCode::ACCEPTED {
                tracing::info!(status = %answer.status(), "the cluster refuses a delta; pushing the rest of the layer");
                break;
            }
            (covered, last) = (end, Some(answer));
        }
        self.agent.uplink.note_wait(clock.monotonic(), making, covered);
        if covered > sent {
            layers.note_sent(covered - sent);
        }
        let appended = match last.filter(|_| covered == size) {
            Some(answer) => answer,
            None => self.send_rest(None).await.map_err(unreachable)?,
        };
        self.finish(appended).await.map_err(unreachable)
    }

    async fn send_window(&self, window: Bytes) -> Result<Response<Chunks>, SendError> {
        let (clock, mut until) = (&self.agent.runtime.clock, None);
        loop {
            let mut request = self.request(Method::PATCH, &self.upload(), Either::Left(window.clone()));
            request.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(DELTA_MEDIA_TYPE));
            match self.agent.send(request).await {
                Err(_) if clock.monotonic() < *until.get_or_insert(clock.monotonic() + OUTAGE_MAX) => {
                    clock.sleep(RETRY_AFTER).await;
                }
                answer => return answer,
            }
        }
    }
}
