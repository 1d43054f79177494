//! The ways in which a client reads an image.

use std::fmt;

use dockless_testkit::{Client, Image, Machine, Response};

use super::{PASSWORD, Spelling};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Read {
    Tag,
    Digest,
    Layer,
    /// The `HEAD` with which a push begins.
    LayerSize,
    Tags,
    V1,
    /// With the port of the node.
    Ndn(u16),
    /// The index of a layer, with which a lazy start begins.
    LayerIndex,
    /// A file of the image, which is read as a lazy start reads it.
    File,
    Console,
    Mount,
}

impl Read {
    pub(super) const PULLS: [Self; 3] = [Self::Tag, Self::Digest, Self::Layer];
    pub(super) const ALL: [Self; 10] = [
        Self::Tag,
        Self::Digest,
        Self::Layer,
        Self::LayerSize,
        Self::Tags,
        Self::V1,
        Self::File,
        Self::LayerIndex,
        Self::Console,
        Self::Mount,
    ];
}

/// One kind of read at a node, by one user.
pub(super) struct Entrance {
    node: &'static str,
    user: Option<&'static str>,
    pub(super) read: Read,
    client: Client,
}

impl Entrance {
    pub(super) fn new(node: &'static str, machine: &Machine, user: Option<&'static str>, read: Read) -> Self {
        let client = match user {
            // Like docker, it gets a token for the name that it has written.
            Some(user) if Read::PULLS.contains(&read) => machine.client().with_login(user, PASSWORD),
            Some(user) => machine.client().with_basic(user, PASSWORD),
            None => machine.client(),
        };
        Self { node, user, read, client }
    }

    pub(super) fn is_owner(&self) -> bool {
        self.user == Some("owner")
    }

    /// Whether a spelling gives something of `image`.
    pub(super) async fn gives(&self, spelling: &Spelling, image: &Image) -> bool {
        let Spelling { name, query } = spelling;
        let (manifest, layer) = (&image.manifest, &image.layers[0]);
        let get = async |path: String| self.client.get(&format!("{path}{query}")).send().await;
        let is_ok = |response: Response| response.status == 200;
        match self.read {
            Read::Tag => get(format!("/v2/{name}/manifests/1")).await.body == manifest.bytes,
            Read::Digest => {
                get(format!("/v2/{name}/manifests/{}", manifest.digest)).await.body == manifest.bytes
            }
            Read::Layer => get(format!("/v2/{name}/blobs/{}", layer.digest)).await.body == layer.bytes,
            Read::LayerSize => {
                is_ok(self.client.head(&format!("/v2/{name}/blobs/{}{query}", layer.digest)).send().await)
            }
            Read::Tags => is_ok(get(format!("/v2/{name}/tags/list")).await),
            Read::V1 => is_ok(get(format!("/v1/repositories/{name}/tags/1")).await),
            Read::Ndn(port) => crate::ndn::sends_segment(port, name, layer).await,
            Read::LayerIndex => is_ok(get(format!("/v2/{name}/blobs/{}.index", layer.digest)).await),
            Read::File => is_ok(get(format!("/api/v1/repositories/{name}/files/1")).await),
            Read::Console => {
                let page = get(format!("/images/{name}:1")).await;
                String::from_utf8_lossy(&page.body).contains(&manifest.digest.hex()[..12])
            }
            Read::Mount => self.mounts(spelling, image).await,
        }
    }

    /// Each spelling mounts into a repository of its own, which does not have the blob yet.
    async fn mounts(&self, spelling: &Spelling, image: &Image) -> bool {
        let (layer, query) = (&image.layers[0].digest, spelling.query.replace('?', "&"));
        let unique =
            format!("{}{query}", spelling.name).replace(|letter: char| !letter.is_ascii_alphanumeric(), "0");
        let target = format!(
            "/v2/other/{}{unique}/blobs/uploads/?mount={layer}&from={}{query}",
            self.node, spelling.name
        );
        let response = self.client.post(&target).send().await;
        if response.status == 202 {
            self.client.delete(response.header("location").unwrap()).send().await.expect(204);
        }
        response.status == 201
    }
}

impl fmt::Display for Entrance {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {:?} by {}", self.node, self.read, self.user.unwrap_or("nobody"))
    }
}
