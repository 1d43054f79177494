//! The bucket of the testkit on a TCP port.

#![expect(
    clippy::disallowed_methods,
    reason = "a server beside real processes, with threads and time of its own"
)]

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use dockless_testkit::bucket::{Request, State};

/// Serves the bucket `images` until it is dropped.
pub(crate) struct Bucket {
    pub(crate) address: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl Bucket {
    pub(crate) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let bucket = Self { address: listener.local_addr().unwrap(), state: Arc::default() };
        let state = Arc::downgrade(&bucket.state);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten().take_while(|_| state.strong_count() > 0) {
                let state = state.clone();
                std::thread::spawn(move || serve(&stream, &state));
            }
        });
        bucket
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// The variables of a node that keeps its blobs here, and further ones below `storage`.
    pub(crate) fn settings(&self, more: &[(&str, &str)]) -> Vec<(String, String)> {
        let endpoint = format!("http://{}", self.address);
        let usual = [
            ("DRIVER", "s3"),
            ("S3_ENDPOINT", endpoint.as_str()),
            ("S3_BUCKET", "images"),
            ("S3_ACCESS_KEY_ID", "key"),
            ("S3_SECRET_ACCESS_KEY", "secret"),
        ];
        usual
            .iter()
            .chain(more)
            .map(|(name, value)| (format!("DOCKLESS_STORAGE_{name}"), (*value).to_owned()))
            .collect()
    }

    /// The keys that contain `part`.
    pub(crate) fn keys(&self, part: &str) -> Vec<String> {
        self.state().keys(part)
    }

    /// The last command of the newest saved metadata.
    pub(crate) fn saved_index(&self) -> Option<u64> {
        self.keys("/metadata/").pop()?.split_once(".jsonl.zst")?.0.rsplit('-').next()?.parse().ok()
    }
}

fn serve(mut stream: &TcpStream, state: &Weak<Mutex<State>>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut input = BufReader::new(stream);
    while let Some((request, state)) = read(&mut input)?.zip(state.upgrade()) {
        let delay = state.lock().unwrap().delay();
        std::thread::sleep(delay);
        let slow = state.lock().unwrap().slow;
        if let Some((_, delay)) =
            slow.filter(|slow| slow.0 == request.method && request.key.contains("/blobs/"))
        {
            let count = |change: isize| {
                let State { waiting, waiting_max, .. } = &mut *state.lock().unwrap();
                *waiting = waiting.saturating_add_signed(change);
                *waiting_max = (*waiting).max(*waiting_max);
            };
            count(1);
            std::thread::sleep(delay);
            count(-1);
        }
        let response = state.lock().unwrap().respond(&request);
        stream.write_all(&response)?;
    }
    Ok(())
}

fn read(input: &mut BufReader<&TcpStream>) -> io::Result<Option<Request>> {
    let lines = input.by_ref().lines().take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
    let lines = lines.collect::<io::Result<Vec<_>>>()?;
    let Some(mut request) = Request::parse(&lines) else { return Ok(None) };
    input.read_exact(&mut request.body)?;
    Ok(Some(request))
}
