//! Carries requests to key providers: programs, and gRPC servers.

use std::io::{self, Read, Write as _};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use dockless_grpc::{Call, GrpcError};
use dockless_runtime::{Runtime, timeout};
use dockless_trust::encryption::{Operation, ProviderAddress, ProviderTransport};
use futures_util::future::join3;
use tokio::net::{TcpStream, UnixStream};

/// The time limit of a request. A provider may attest the machine and ask a distant service.
const TIME_MAX: Duration = Duration::from_secs(60);

/// The longest response. It holds one key or one key packet.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// How often a program that has closed its output is checked for its end.
const POLL: Duration = Duration::from_millis(2);

/// Why a provider sent no response. The strings are its address or path.
#[derive(Debug, thiserror::Error)]
enum TransportError {
    #[error("no response within {} s", TIME_MAX.as_secs())]
    TimedOut,
    #[error("the request was cancelled")]
    Cancelled,
    #[error("cannot connect to `{0}`: {1}")]
    Connect(String, #[source] io::Error),
    #[error("`{0}` {1}")]
    Call(String, #[source] GrpcError),
    #[error("cannot run `{0}`: {1}")]
    Run(String, #[source] io::Error),
    #[error("`{path}` ended with {status}: {errors}")]
    Exited { path: String, status: ExitStatus, errors: String },
}

#[derive(Clone)]
pub(super) struct Transport {
    pub(super) runtime: Runtime,
    pub(super) address: ProviderAddress,
}

impl ProviderTransport for Transport {
    fn exchange(
        &self,
        operation: Operation,
        request: Vec<u8>,
    ) -> Result<Vec<u8>, Box<dyn std::error::Error + Send + Sync>> {
        let ((done, result), Self { runtime, address }) = (sync_channel(1), self.clone());
        self.runtime.spawn("key provider", async move {
            let ask = async {
                match &address {
                    ProviderAddress::Command { path, arguments } => {
                        run(&runtime, path, arguments, request).await
                    }
                    ProviderAddress::Grpc(address) => call(&runtime, address, operation, request).await,
                }
            };
            let late = |_| Err(TransportError::TimedOut);
            // The caller waits until this is sent or dropped.
            let _ = done.send(timeout(&*runtime.clock, TIME_MAX, ask).await.unwrap_or_else(late));
        });
        Ok(result.recv().unwrap_or(Err(TransportError::Cancelled))?)
    }
}

async fn call(
    runtime: &Runtime,
    address: &str,
    operation: Operation,
    request: Vec<u8>,
) -> Result<Vec<u8>, TransportError> {
    let path = match operation {
        Operation::Wrap => "/keyprovider.KeyProviderService/WrapKey",
        Operation::Unwrap => "/keyprovider.KeyProviderService/UnWrapKey",
    };
    let socket = address.strip_prefix("unix://").or(address.strip_prefix("unix:"));
    let authority = if socket.is_some() { "localhost" } else { address };
    let call = Call { authority, path, metadata: &[], response_bytes_max: RESPONSE_BYTES_MAX };
    let unreachable = |error: io::Error| TransportError::Connect(address.to_owned(), error);
    // Both messages have only bytes, in field 1, which is how prost encodes a `Vec<u8>`. No proxy is used, because
    // they hold keys.
    let response = match socket {
        Some(socket) => {
            call.unary(runtime, UnixStream::connect(socket).await.map_err(unreachable)?, &request).await
        }
        None => call.unary(runtime, TcpStream::connect(address).await.map_err(unreachable)?, &request).await,
    };
    let response = response.and_then(|message| Ok(<Vec<u8> as prost::Message>::decode(message)?));
    response.map_err(|error| TransportError::Call(address.to_owned(), error))
}

async fn run(
    runtime: &Runtime,
    path: &str,
    arguments: &[String],
    request: Vec<u8>,
) -> Result<Vec<u8>, TransportError> {
    let failed = |error: io::Error| TransportError::Run(path.to_owned(), error);
    let mut command = Command::new(path);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = Running(command.spawn().map_err(failed)?);
    let (input, output, errors) = (child.0.stdin.take(), child.0.stdout.take(), child.0.stderr.take());
    // A program that does not read its input tells the reason in its exit code.
    let (_, output, errors) = join3(
        runtime.blocking("key provider input", move || input.map(|mut input| input.write_all(&request))),
        runtime.blocking("key provider output", move || read(output)),
        runtime.blocking("key provider errors", move || read(errors)),
    )
    .await;
    let status = loop {
        match child.0.try_wait().map_err(failed)? {
            Some(status) => break status,
            None => runtime.clock.sleep(POLL).await,
        }
    };
    if !status.success() {
        let errors = errors.ok().and_then(Result::ok).unwrap_or_default();
        let errors = String::from_utf8_lossy(&errors).into_owned();
        return Err(TransportError::Exited { path: path.to_owned(), status, errors });
    }
    output.map_err(|_| TransportError::Cancelled)?.map_err(failed)
}

fn read(pipe: Option<impl Read>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    pipe.map(|pipe| pipe.take(RESPONSE_BYTES_MAX as u64).read_to_end(&mut bytes)).transpose()?;
    Ok(bytes)
}

/// Killed when dropped, as after the time limit.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // An error means that it ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
