//! Sends bucket requests over the simulated network and clock. This replaces the HTTP client and the retry pauses of
//! `object_store`, which work only with the real network and clock.

use std::fmt;
use std::time::Duration;

use dockless_runtime::{Runtime, timeout};
use http_body_util::BodyExt as _;
use object_store::client::{
    HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};

use super::client::{BACKOFF_MAX, SILENCE_MAX};

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// An HTTP client that does its own retries. It reports the final failure as `HttpErrorKind::Unknown`, which
/// `object_store` does not retry.
pub(super) struct SimulatedHttp {
    pub(super) runtime: Runtime,
    pub(super) retry_timeout: Duration,
}

impl SimulatedHttp {
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, Failure> {
        let address = request.uri().authority().ok_or("the endpoint has no host")?;
        let connection = self.runtime.network.connect(address.as_str()).await?;
        let mut sender = dockless_http::handshake(&self.runtime, connection).await?;
        let response = sender.send_request(request).await?;
        if response.status().is_server_error() {
            return Err(response.status().to_string().into());
        }
        let (head, body) = response.into_parts();
        let body = body.collect().await?.to_bytes();
        Ok(HttpResponse::from_parts(head, HttpResponseBody::from(body)))
    }
}

#[async_trait::async_trait]
impl HttpService for SimulatedHttp {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let clock = &*self.runtime.clock;
        let until = clock.monotonic() + self.retry_timeout;
        loop {
            let sent = timeout(clock, SILENCE_MAX, self.send(request.clone())).await;
            match sent.unwrap_or_else(|_| Err("the bucket does not answer".into())) {
                Err(_) if clock.monotonic() < until => clock.sleep(BACKOFF_MAX / 3).await,
                sent => return sent.map_err(|error| HttpError::new_boxed(HttpErrorKind::Unknown, error)),
            }
        }
    }
}

impl fmt::Debug for SimulatedHttp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimulatedHttp").finish_non_exhaustive()
    }
}
