//! The bucket that the members of a cluster share, on a machine of its own.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};

use dockless_runtime::simulation::Random;
use dockless_runtime::{Clock, Duplex, Network as _, Runtime};
use dockless_testkit::bucket::{Request, State};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

use crate::network::{Interface, Wires};
use crate::plan::BucketFault;

const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 1, 1)), 9000);

/// Without this key, members with a bucket could have no accounts.
pub(crate) const METADATA_KEY_FILE: &str = "/metadata.key";

pub(crate) struct Bucket {
    state: Arc<Mutex<State>>,
    wires: Wires,
    seed: u64,
}

impl Bucket {
    pub(crate) fn start(world: &Runtime, wires: &Wires, seed: u64) -> Self {
        let listener = Interface { wires: wires.clone(), address: ADDRESS.ip() }.listen(ADDRESS).unwrap();
        let bucket = Self { state: Arc::default(), wires: wires.clone(), seed };
        let (runtime, state) = (world.clone(), bucket.state.clone());
        world.spawn("bucket", async move {
            while let Ok((connection, _)) = listener.accept().await {
                let served = serve(connection, state.clone(), runtime.clock.clone());
                runtime.spawn("request to the bucket", async { drop(served.await) });
            }
        });
        bucket
    }

    /// The lines in the configuration of a member.
    pub(crate) fn configuration() -> String {
        format!(
            "storage.driver = 's3'\nstorage.metadata_key_file = '{METADATA_KEY_FILE}'\n\
             storage.s3 = {{ endpoint = 'http://{ADDRESS}', \
             bucket = 'images', shared_prefix = 'cluster', access_key_id = 'key', secret_access_key = 'secret' }}\n"
        )
    }

    pub(crate) fn blobs(&self) -> Vec<String> {
        self.state.lock().unwrap().keys("/blobs/")
    }

    pub(crate) fn inflict(&self, member: IpAddr, fault: BucketFault) {
        let mut state = self.state.lock().unwrap();
        match fault {
            BucketFault::Gone => self.wires.change(|ways| ways.off.extend([ADDRESS.ip()])),
            BucketFault::Unreachable => self.wires.change(|ways| ways.cuts.extend([(member, ADDRESS.ip())])),
            BucketFault::Errors => state.faults = Some(Random::new(self.seed)),
            BucketFault::WrongBytes => state.bad_reads = 5,
            BucketFault::IncompleteLists => state.hides_blobs = true,
            BucketFault::RefusedDeletions => state.refuses_deletions = true,
            BucketFault::LateDeletions => state.repeat_deletions(),
        }
    }

    /// Ends the faults that are not those of the network.
    pub(crate) fn heal(&self) {
        let mut state = self.state.lock().unwrap();
        let State { objects, log, .. } = std::mem::take(&mut *state);
        *state = State { objects, log, ..State::default() };
    }
}

/// Answers the one request of a connection.
async fn serve(
    connection: Box<dyn Duplex>,
    state: Arc<Mutex<State>>,
    clock: Arc<dyn Clock>,
) -> io::Result<()> {
    let (mut lines, mut head) = (BufReader::new(connection).lines(), Vec::new());
    while let Some(line) = lines.next_line().await?.filter(|line| !line.is_empty()) {
        head.push(line);
    }
    let (mut connection, Some(mut request)) = (lines.into_inner(), Request::parse(&head)) else {
        return Ok(());
    };
    connection.read_exact(&mut request.body).await?;
    let delay = state.lock().unwrap().delay();
    clock.sleep(delay).await;
    let response = state.lock().unwrap().respond(&request);
    connection.write_all(&response).await
}
