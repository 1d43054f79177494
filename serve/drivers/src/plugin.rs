//! The volume plugin protocol of docker, which podman speaks too.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_runtime::{BoxFuture, Runtime, timeout};
use dockless_volumes::{CreateRequest, Error, Status, User, VolumeName, VolumeService};
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::UnixListener;

const CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/vnd.docker.plugins.v1.2+json");

/// The longest request: a name and some options.
const REQUEST_BYTES_MAX: usize = 64 << 10;

/// How long a call waits for work that can go on behind it. The engine holds locks meanwhile.
const PATIENCE: Duration = Duration::from_millis(700);

/// The body of any call.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Arguments {
    #[serde(rename = "Name")]
    name: String,
    #[serde(rename = "ID")]
    id: String,
    #[serde(rename = "Opts")]
    options: Option<BTreeMap<String, String>>,
}

#[derive(Clone)]
struct Plugin {
    runtime: Runtime,
    volumes: Arc<VolumeService>,
}

/// Answers the engines that connect to `listener`. Never returns.
pub fn serve_plugin(
    runtime: Runtime,
    listener: UnixListener,
    volumes: Arc<VolumeService>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let plugin = Plugin { runtime: runtime.clone(), volumes };
        let serve = |stream| {
            let plugin = plugin.clone();
            async move {
                let respond =
                    service_fn(|request| async { Ok::<_, Infallible>(plugin.respond(request).await) });
                // The engine reports a broken connection.
                let _: hyper::Result<()> =
                    http1::Builder::new().serve_connection(TokioIo::new(stream), respond).await;
            }
        };
        crate::accept(&runtime, listener, serve).await;
    })
}

/// Reads the body of a request. The error is a status and a reason.
async fn arguments<B>(body: B) -> Result<Arguments, (StatusCode, String)>
where
    B: hyper::body::Body<Error: std::error::Error + Send + Sync + 'static>,
{
    let body = match Limited::new(body, REQUEST_BYTES_MAX).collect().await {
        Ok(body) => body.to_bytes(),
        Err(error) if error.is::<LengthLimitError>() => {
            return Err((
                StatusCode::PAYLOAD_TOO_LARGE,
                format!("it has more than {REQUEST_BYTES_MAX} bytes"),
            ));
        }
        Err(error) => return Err((StatusCode::BAD_REQUEST, error.to_string())),
    };
    let arguments: Option<Arguments> = match body.trim_ascii() {
        b"" => None,
        text => serde_json::from_slice(text).map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?,
    };
    Ok(arguments.unwrap_or_default())
}

impl Plugin {
    async fn respond(&self, request: Request<Incoming>) -> Response<Full<Bytes>> {
        let (head, body) = request.into_parts();
        let error = |status, message: String| (status, json!({ "Err": message }));
        // podman looks at `Err` only if the status is an error.
        let (status, body) = match arguments(body).await {
            Err((status, reason)) => error(status, format!("the request cannot be read: {reason}")),
            Ok(arguments) => match self.answer(head.uri.path(), arguments).await {
                Ok(Some(body)) => (StatusCode::OK, body),
                Ok(None) => error(StatusCode::NOT_FOUND, "this plugin only provides volumes".to_owned()),
                Err(failure) => error(StatusCode::INTERNAL_SERVER_ERROR, failure.to_string()),
            },
        };
        let mut response = Response::new(body.to_string().into());
        *response.status_mut() = status;
        response.headers_mut().insert(header::CONTENT_TYPE, CONTENT_TYPE);
        response
    }

    async fn answer(
        &self,
        path: &str,
        Arguments { name, id, options }: Arguments,
    ) -> Result<Option<Value>, Error> {
        let (volumes, name, done) = (&self.volumes, VolumeName::parse(&name), json!({ "Err": "" }));
        Ok(Some(match path {
            "/Plugin.Activate" => json!({ "Implements": ["VolumeDriver"] }),
            "/VolumeDriver.Capabilities" => json!({ "Capabilities": { "Scope": volumes.scope() } }),
            "/VolumeDriver.List" => {
                json!({ "Volumes": Vec::from_iter(volumes.list().await?.iter().map(described)) })
            }
            "/VolumeDriver.Get" => json!({ "Volume": described(&volumes.inspect(&name?).await?) }),
            "/VolumeDriver.Path" => {
                json!({ "Mountpoint": volumes.inspect(&name?).await?.mountpoint.unwrap_or_default() })
            }
            "/VolumeDriver.Create" => {
                self.create(&name?, &options.unwrap_or_default()).await.map(|()| done)?
            }
            "/VolumeDriver.Mount" => {
                json!({ "Mountpoint": volumes.mount(&name?, User::Container { container: id }).await? })
            }
            "/VolumeDriver.Unmount" => {
                self.briefly(volumes.unmount_container(&name?, id)).await.map(|()| done)?
            }
            "/VolumeDriver.Remove" => match volumes.remove(&name?, false).await {
                // Another host has removed it.
                Ok(()) | Err(Error::Unknown(_)) => done,
                Err(error) => return Err(error),
            },
            _ => return Ok(None),
        }))
    }

    async fn create(&self, name: &VolumeName, options: &BTreeMap<String, String>) -> Result<(), Error> {
        let request = CreateRequest::from_options(options)?;
        let volume = match self.volumes.create(name, request.clone()).await {
            // The engine of another host was faster.
            Err(Error::Exists(_)) if request.is_met_by(&self.volumes.inspect(name).await?.volume) => {
                return Ok(());
            }
            other => other?.volume,
        };
        let filled = self.briefly(self.volumes.fill(&volume)).await;
        if filled.is_err() {
            self.volumes.remove(name, false).await?;
        }
        filled
    }

    /// Waits a moment for a change that the service finishes anyway.
    async fn briefly(&self, change: impl Future<Output = Result<(), Error>>) -> Result<(), Error> {
        timeout(&*self.runtime.clock, PATIENCE, change).await.unwrap_or(Ok(()))
    }
}

fn described(Status { volume, mountpoint, problem, .. }: &Status) -> Value {
    let created = jiff::Timestamp::from_second((volume.created_ms / 1000).cast_signed()).unwrap_or_default();
    let mut status = json!({ "size": volume.size, "used": volume.used, "access": volume.access });
    if let Some(holder) = &volume.holder {
        status["holder"] = json!(holder.node.name);
    }
    if let Some(problem) = problem {
        status["problem"] = json!(problem);
    }
    json!({
        "Name": volume.name,
        "Mountpoint": mountpoint.clone().unwrap_or_default(),
        "CreatedAt": created.to_string(),
        "Status": status,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_unreadable_request_is_an_error_of_the_client() {
        for (body, status) in [
            (" ".repeat(REQUEST_BYTES_MAX + 1), Some(413)),
            ("{".to_owned(), Some(400)),
            (String::new(), None),
        ] {
            let read = arguments(Full::new(Bytes::from(body))).await;
            assert_eq!(read.err().map(|(status, _)| status.as_u16()), status);
        }
    }
}
