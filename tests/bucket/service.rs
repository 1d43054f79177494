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
    /// The line and the headers of each request.
    pub(crate) heads: Arc<Mutex<Vec<String>>>,
}

impl Bucket {
    pub(crate) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let bucket =
            Self { address: listener.local_addr().unwrap(), state: Arc::default(), heads: Arc::default() };
        let (state, heads) = (Arc::downgrade(&bucket.state), bucket.heads.clone());
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten().take_while(|_| state.strong_count() > 0) {
                let (state, heads) = (state.clone(), heads.clone());
                std::thread::spawn(move || serve(&stream, &state, &heads));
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

    /// The keys of the snapshots of the metadata, the oldest first.
    pub(crate) fn snapshots(&self) -> Vec<String> {
        self.keys(".jsonl.zst")
    }

    /// The last command of the newest saved metadata.
    pub(crate) fn saved_index(&self) -> Option<u64> {
        self.snapshots().pop()?.split_once(".jsonl.zst")?.0.rsplit('-').next()?.parse().ok()
    }
}

fn serve(mut stream: &TcpStream, state: &Weak<Mutex<State>>, heads: &Mutex<Vec<String>>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut input = BufReader::new(stream);
    while let Some((request, state)) = read(&mut input, heads)?.zip(state.upgrade()) {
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

/// Starts the metadata service of a machine whose role has the access key `id`; returns its address.
pub(crate) fn metadata_service(id: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let answer = move |mut stream: &TcpStream| {
        let body = match read_head(&mut BufReader::new(stream))?.first() {
            Some(line) if line.contains("/security-credentials/role") => format!(
                r#"{{"AccessKeyId": "{id}", "SecretAccessKey": "s", "Token": "t", "Expiration": "2100-01-01T00:00:00Z"}}"#
            ),
            // Also as the token of the session.
            _ => "role".to_owned(),
        };
        write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}", body.len())
    };
    std::thread::spawn(move || listener.incoming().flatten().for_each(|stream| drop(answer(&stream))));
    address
}

fn read_head(input: &mut BufReader<&TcpStream>) -> io::Result<Vec<String>> {
    input.by_ref().lines().take_while(|line| !line.as_ref().is_ok_and(String::is_empty)).collect()
}

fn read(input: &mut BufReader<&TcpStream>, heads: &Mutex<Vec<String>>) -> io::Result<Option<Request>> {
    let lines = read_head(input)?;
    heads.lock().unwrap().push(lines.join("\n"));
    let Some(mut request) = Request::parse(&lines) else { return Ok(None) };
    input.read_exact(&mut request.body)?;
    Ok(Some(request))
}
