//! Talks to the node's mount service.

use std::os::fd::{AsFd as _, BorrowedFd};
use std::path::Path;

use dockless_fuse::{Channel, Connection};
use serde::de::DeserializeOwned;

use crate::Error;
use crate::protocol::{Form, MountStatus, Request, socket};

/// A connection to the node. What it has opened stays in the span cache until it is dropped.
pub struct Client(Channel);

impl Client {
    /// Connects to the node with this data directory.
    ///
    /// # Errors
    /// [`Error::NoNode`].
    pub fn connect(data: &Path) -> Result<Self, Error> {
        let socket = socket(data);
        let channel = Channel::connect(&socket);
        channel
            .map(Self)
            .map_err(|error| Error::NoNode(format!("cannot connect to `{}`: {error}", socket.display())))
    }

    /// Opens an image for the next mount, and returns its name as `REPOSITORY@DIGEST`.
    ///
    /// # Errors
    /// It does not exist, or cannot be mounted.
    pub async fn open(&self, image: &str, architecture: Option<&str>) -> Result<String, Error> {
        self.ask(&Request::Open { image: image.to_owned(), architecture: architecture.map(str::to_owned) })
            .await
    }

    /// The mounted images.
    ///
    /// # Errors
    /// [`Error::NoNode`].
    pub async fn list(&self) -> Result<Vec<MountStatus>, Error> {
        self.ask(&Request::List).await
    }

    pub(crate) async fn serve(
        &self,
        form: Form,
        directory: &Path,
        connection: Connection,
    ) -> Result<(), Error> {
        self.exchange(&Request::Serve { form, directory: directory.to_owned() }, Some(connection.as_fd()))
            .await
    }

    pub(crate) async fn ask<T: DeserializeOwned>(&self, request: &Request) -> Result<T, Error> {
        self.exchange(request, None).await
    }

    async fn exchange<T: DeserializeOwned>(
        &self,
        request: &Request,
        descriptor: Option<BorrowedFd<'_>>,
    ) -> Result<T, Error> {
        let lost = |error| Error::NoNode(format!("the node did not answer: {error}"));
        let request = serde_json::to_vec(request).map_err(|error| Error::Failed(error.to_string()))?;
        self.0.send(&request, descriptor).await.map_err(lost)?;
        let mut answer = Vec::new();
        // A long answer comes in several messages, and ends with a line break.
        while !answer.ends_with(b"\n") {
            answer.extend(self.0.receive().await.map_err(lost)?.0);
        }
        serde_json::from_slice(&answer)
            .map_err(|error| Error::Failed(format!("the node has another version: {error}")))?
    }
}
