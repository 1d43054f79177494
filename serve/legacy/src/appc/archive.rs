//! Writes an image as ACI while it is sent. Nothing is stored: the layers are read twice.

use std::collections::VecDeque;

use bytes::Bytes;
use dockless_common::body::response::StreamSender;
use dockless_oci::Digest;
use dockless_registry::{Caller, Error, Registry, RequestContext};
use dockless_runtime::Runtime;
use dockless_trust::openpgp::Signer;

use crate::formats::archive::{
    ArchiveError, END_BYTES, Entry, FlatFiles, FlatTree, Kind, LayerCopy, Unpacker, padding, write_head,
};
use crate::image::StoredImage;
use crate::input::LayerInput;

/// The directory of the files in an ACI.
const FILES: &str = "rootfs";

/// How much of a layer is unpacked before the result is looked at: a thousand times as much with gzip, and up to 32 MiB
/// with zstd.
const UNPACKED_AT_ONCE: usize = 1 << 10;

/// The result that is passed on at once.
const PASSED_AT_ONCE: usize = 256 << 10;

/// An ACI that can be written.
pub(super) enum Archive {
    /// The blob of one that was pushed.
    Pushed(LayerInput),
    Converted(Box<Converted>),
}

/// An ACI that is made of layers.
pub(super) struct Converted {
    registry: Registry,
    caller: Caller,
    runtime: Runtime,
    context: RequestContext,
    layers: Vec<Digest>,
    files: FlatFiles,
    tree_bytes: usize,
    /// The header and content of the manifest.
    begin: Bytes,
}

/// Where an ACI is written to.
pub(super) enum Output {
    /// The response. It ends early if the client is gone.
    Response(StreamSender),
    /// Only its signature is needed.
    Signature(Box<Signer>),
}

/// Why writing ended early.
#[derive(Debug)]
pub(super) enum Stopped {
    Failed(Error),
    /// The client is gone.
    Gone,
}

impl From<Error> for Stopped {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl Output {
    async fn put(&mut self, bytes: Bytes) -> Result<(), Stopped> {
        match self {
            _ if bytes.is_empty() => Ok(()),
            Self::Response(sender) => sender.send(bytes).await.map_err(|_| Stopped::Gone),
            Self::Signature(signer) => {
                signer.update(&bytes).map_err(|error| Stopped::Failed(Error::Internal(error.to_string())))
            }
        }
    }
}

impl Archive {
    /// The size of the ACI.
    pub(super) fn size(&self) -> u64 {
        match self {
            Self::Pushed(input) => input.size(),
            Self::Converted(converted) => converted.size(),
        }
    }

    /// About how much memory it takes while it is written.
    pub(super) fn memory_bytes(&self) -> usize {
        match self {
            Self::Pushed(_) => 0,
            // The entries of the layer that is being written are copied.
            Self::Converted(converted) => 2 * (converted.tree_bytes + PASSED_AT_ONCE),
        }
    }

    /// Writes the ACI.
    pub(super) async fn write(self, mut output: Output) -> Result<Output, Stopped> {
        let mut input = match self {
            Self::Pushed(input) => input,
            Self::Converted(converted) => return converted.write(output).await,
        };
        while let Some(bytes) = input.next().await? {
            output.put(bytes).await?;
        }
        Ok(output)
    }
}

impl Converted {
    /// Reads the names of all files of an image.
    pub(super) async fn new(
        registry: &Registry,
        caller: &Caller,
        runtime: &Runtime,
        found: &StoredImage,
        manifest: &[u8],
    ) -> Result<Box<Self>, Error> {
        let layers: Vec<Digest> = found.image.layers.iter().map(|(layer, _)| layer.digest.clone()).collect();
        let mut tree = FlatTree::default();
        for layer in &layers {
            let mut unpacker = Unpacker::new(tree);
            let mut input = LayerInput::open(registry.gate(caller), &found.context, layer).await?;
            while let Some(bytes) = input.next().await? {
                let work = move || unpacker.update(&bytes).map(|()| unpacker);
                unpacker = runtime.blocking("read the names in a layer", work).await?.map_err(unusable)?;
            }
            tree = unpacker.finish().map_err(unusable)?.next_layer();
        }
        let mut begin = Vec::new();
        write_head(&Entry::new("manifest", Kind::File, 0o644, manifest.len() as u64), "", &mut begin);
        begin.extend_from_slice(manifest);
        begin.resize(begin.len() + to_usize(padding(manifest.len() as u64)), 0);
        Ok(Box::new(Self {
            registry: registry.clone(),
            caller: caller.clone(),
            runtime: runtime.clone(),
            context: found.context.clone(),
            layers,
            tree_bytes: tree.memory_bytes(),
            files: FlatFiles::new(tree, FILES),
            begin: begin.into(),
        }))
    }

    fn size(&self) -> u64 {
        self.begin.len() as u64 + self.files.size() + END_BYTES as u64
    }

    async fn write(self, mut output: Output) -> Result<Output, Stopped> {
        output.put(self.begin.clone()).await?;
        for heads in self.files.directories() {
            output.put(heads).await?;
        }
        for (position, layer) in self.layers.iter().enumerate() {
            if let Some(copy) = self.files.copy_layer(position) {
                self.write_layer(layer, copy, &mut output).await?;
            }
        }
        for heads in self.files.others() {
            output.put(heads).await?;
        }
        output.put(Bytes::from_static(&[0; END_BYTES])).await?;
        Ok(output)
    }

    async fn write_layer(&self, layer: &Digest, copy: LayerCopy, output: &mut Output) -> Result<(), Stopped> {
        let mut unpacker = Unpacker::new(copy);
        let mut input = LayerInput::open(self.registry.gate(&self.caller), &self.context, layer).await?;
        while let Some(bytes) = input.next().await? {
            let mut waiting: VecDeque<Bytes> = VecDeque::from([bytes]);
            while let Some(bytes) = waiting.pop_front() {
                let work = move || copy_some(unpacker, bytes);
                let (later, written, rest) = self
                    .runtime
                    .blocking("copy files", work)
                    .await
                    .map_err(Error::from)?
                    .map_err(unusable)?;
                unpacker = later;
                if !rest.is_empty() {
                    waiting.push_front(rest);
                }
                output.put(written).await?;
            }
        }
        output.put(unpacker.finish().map_err(unusable)?.take()).await
    }
}

/// Unpacks bytes until there is enough to pass on; returns it with the bytes that are left.
fn copy_some(
    mut unpacker: Unpacker<LayerCopy>,
    mut bytes: Bytes,
) -> Result<(Unpacker<LayerCopy>, Bytes, Bytes), ArchiveError> {
    while !bytes.is_empty() {
        unpacker.update(&bytes.split_to(bytes.len().min(UNPACKED_AT_ONCE)))?;
        if unpacker.visitor().is_some_and(|copy| copy.waiting() >= PASSED_AT_ONCE) {
            break;
        }
    }
    let written = unpacker.visitor().map(LayerCopy::take).unwrap_or_default();
    Ok((unpacker, written, bytes))
}

fn unusable(error: ArchiveError) -> Error {
    Error::ManifestInvalid(format!("the image cannot be sent as ACI: {error}"))
}

fn to_usize(size: u64) -> usize {
    usize::try_from(size).unwrap_or(usize::MAX)
}
