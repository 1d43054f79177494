//! gRPC without generated code: tonic's codec on hyper's HTTP/2.

mod client;
mod server;

use bytes::{Buf as _, Bytes};
pub use client::{Call, GrpcError, Responses};
use dockless_runtime::Runtime;
use hyper::rt::Executor;
pub use server::{Service, decode, serve};
use tonic::codec::{DecodeBuf, Decoder, EncodeBuf, Encoder};
pub use tonic::{Code, Status};

/// The codec that passes the bytes of messages through.
struct Undecoded;

impl Encoder for Undecoded {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        bytes::BufMut::put_slice(to, &message);
        Ok(())
    }
}

impl Decoder for Undecoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}

/// Runs hyper's HTTP/2 tasks. They end when the call is dropped.
#[derive(Clone)]
struct Tasks(Runtime);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Tasks {
    fn execute(&self, task: F) {
        self.0.spawn("HTTP/2 of a gRPC call", task);
    }
}
