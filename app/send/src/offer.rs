//! Offers the archive of one image over HTTP, at an address that cannot be guessed. It is compressed once, into a file.

use std::io::{self, BufWriter, Write as _};
use std::net::{IpAddr, UdpSocket};
use std::sync::Arc;

use bytes::Bytes;
use dockless_config::failure::Failure;
use dockless_oci::{Digest, Platform};
use dockless_runtime::disk::read_exact_at;
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{DiskFile, Runtime, Shutdown};
use futures_util::stream::{self, BoxStream, StreamExt as _};
use http::{HeaderValue, Method, Response, StatusCode, header};
use http_body::Frame;
use http_body_util::StreamBody;
use tokio::net::TcpListener;

use crate::archive::{Archive, Format, HeldLayers, SendProgress};
use crate::codec::Codec;
use crate::image::Image;
use crate::scratch::{FileWriter, Scratch};
use crate::source::ImageSource;

/// The random bytes in the address: short enough to type from a projector.
const SECRET_BYTES: usize = 10;

/// The bytes that are read at once for each visitor.
const READ_BYTES: u64 = 128 << 10;

/// The beginnings of the names of interfaces that lead only to containers and virtual machines.
const LOCAL_INTERFACES: [&str; 7] = ["docker", "br-", "veth", "podman", "cni", "virbr", "flannel"];

type Body = StreamBody<BoxStream<'static, io::Result<Frame<Bytes>>>>;

/// An archive that every engine loads.
pub struct Offer {
    /// The path of its address.
    pub path: String,
    /// The id of the image in docker's own storage and in podman.
    pub id: Digest,
    /// Its id in containerd, also below docker.
    pub manifest: Digest,
    pub platform: Platform,
    /// The size of the download.
    pub bytes: u64,
    file: Arc<dyn DiskFile>,
}

impl Offer {
    /// Writes the archive. Blocks.
    pub fn prepare(
        runtime: &Runtime,
        scratch: &Scratch,
        source: &ImageSource,
        platform: Option<&Platform>,
        progress: &SendProgress,
    ) -> Result<Self, Failure> {
        let image = Image::read(source, platform)?;
        if let Some(remote) = source.remote() {
            let blobs = Vec::from_iter(image.layers.iter().map(|layer| &layer.blob));
            remote.fetch(&blobs).map_err(|error| error.failure("cannot fetch the image"))?;
        }
        let name = format!("{}:{}", source.name.complete, source.name.tag);
        // docker reads zstd only since version 23.
        let archive = Archive::new(&image, &name, Format::Any, &HeldLayers::new(), |layer| {
            layer.blob.media_type.contains("zstd")
        });
        let archive = archive.map_err(|error| source.unreadable(error))?;
        let (codec, place) =
            (if archive.is_compressed() { Codec::None } else { Codec::Gzip }, scratch.files.join("archive"));
        let write = || {
            let mut file = BufWriter::with_capacity(READ_BYTES as usize, FileWriter::create(&place)?);
            codec.encode(&mut file, |output| archive.write_to(output, progress))?;
            file.flush().map(|()| (file.get_ref().file.clone(), file.get_ref().offset))
        };
        let (file, bytes) = write().map_err(|error: io::Error| {
            Failure::failed(format!("cannot write {}: {error}", place.display()))
        })?;
        let path = format!("/{}", hex_id(&*runtime.entropy, SECRET_BYTES));
        Ok(Self {
            path,
            id: image.id(),
            manifest: archive.manifest.clone(),
            platform: image.platform.clone(),
            bytes,
            file,
        })
    }

    /// Serves it until `shutdown`. `on_download` is called whenever its last bytes go to a visitor.
    pub async fn serve(
        self,
        runtime: Runtime,
        listener: TcpListener,
        on_download: Arc<dyn Fn() + Send + Sync>,
        shutdown: Shutdown,
    ) {
        let (offer, within) = (Arc::new(self), runtime.clone());
        let handler = move |request: http::Request<_>| {
            // Hashes are compared, so that the time of the answer tells nothing about the path.
            let is_right =
                Digest::sha256(request.uri().path().as_bytes()) == Digest::sha256(offer.path.as_bytes());
            std::future::ready(match *request.method() {
                Method::GET | Method::HEAD if is_right => offer.download(within.clone(), on_download.clone()),
                _ => not_found(),
            })
        };
        dockless_proxy::serve(runtime, listener, handler, shutdown).await;
    }

    fn download(&self, runtime: Runtime, on_download: Arc<dyn Fn() + Send + Sync>) -> Response<Body> {
        let (file, size) = (self.file.clone(), self.bytes);
        let parts = stream::iter((0..size).step_by(READ_BYTES as usize)).then(move |offset| {
            let (file, runtime, on_download) = (file.clone(), runtime.clone(), on_download.clone());
            let mut bytes = vec![0; READ_BYTES.min(size - offset) as usize];
            async move {
                let read = move || read_exact_at(&*file, &mut bytes, offset).map(|()| bytes);
                let bytes = runtime.blocking("read the archive", read).await.map_err(io::Error::other)??;
                if offset + READ_BYTES >= size {
                    on_download();
                }
                Ok(Frame::data(Bytes::from(bytes)))
            }
        });
        let mut response = Response::new(StreamBody::new(parts.boxed()));
        response.headers_mut().insert(header::CONTENT_LENGTH, size.into());
        response
            .headers_mut()
            .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        response
    }
}

fn not_found() -> Response<Body> {
    let text = Frame::data(Bytes::from_static(b"nothing is offered at this address\n"));
    let mut response = Response::new(StreamBody::new(stream::iter([Ok(text)]).boxed()));
    *response.status_mut() = StatusCode::NOT_FOUND;
    response
}

/// The IPv4 addresses at which other machines may reach this one, that of the default route first.
#[must_use]
pub fn lan_addresses() -> Vec<IpAddr> {
    // Connecting a datagram socket only chooses the route. The address is one for documentation (RFC 5737).
    let routed = UdpSocket::bind("0.0.0.0:0")
        .and_then(|socket| socket.connect("192.0.2.1:9").and_then(|()| socket.local_addr()));
    let mut interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    interfaces.retain(|one| one.ip().is_ipv4() && !one.is_loopback());
    interfaces.retain(|one| !LOCAL_INTERFACES.iter().any(|name| one.name.starts_with(name)));
    interfaces.sort_by_key(|one| routed.as_ref().is_ok_and(|routed| routed.ip() != one.ip()));
    interfaces.iter().map(if_addrs::Interface::ip).collect()
}
