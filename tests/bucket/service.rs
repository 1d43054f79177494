//! A bucket with the protocol of Amazon S3 that can be slow, fail, and repeat old requests. It checks no signatures.

#![expect(
    clippy::disallowed_methods,
    reason = "a server beside real processes, with threads and time of its own"
)]

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use dockless_runtime::simulation::Random;

/// Its objects count as written long ago.
const WRITTEN: &str = "2024-01-01T00:00:00Z";

#[derive(Default)]
pub(crate) struct State {
    pub(crate) objects: BTreeMap<String, Vec<u8>>,
    /// The method, the key and the bytes of the response, for each request.
    pub(crate) log: Vec<(String, String, usize)>,
    /// Delays requests by up to 20 ms, and fails one in 15, before or after its effect.
    pub(crate) faults: Option<Random>,
    /// Delays the requests for blobs that have this method.
    pub(crate) slow: Option<(&'static str, Duration)>,
    /// The number of those that wait, and the most that have.
    pub(crate) waiting: usize,
    pub(crate) waiting_max: usize,
    /// As a policy without the right to delete.
    pub(crate) refuses_deletions: bool,
    /// As a policy without rights for the keys that contain this.
    pub(crate) refuses: Option<&'static str>,
    /// So many of the next responses with a blob get a wrong byte, each in another place.
    pub(crate) bad_reads: usize,
}

/// Serves the bucket `images` until it is dropped.
pub(crate) struct Bucket {
    pub(crate) address: SocketAddr,
    state: Arc<Mutex<State>>,
}

struct Request {
    method: String,
    key: String,
    query: BTreeMap<String, String>,
    headers: BTreeMap<String, String>,
    body: Vec<u8>,
}

/// The status, further header lines, and the body.
type Response = (u16, String, Vec<u8>);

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
        self.state().objects.keys().filter(|key| key.contains(part)).cloned().collect()
    }

    /// Lets every request that has deleted a blob arrive once more, as if from a member that was paused until now.
    pub(crate) fn repeat_deletions(&self) {
        let State { objects, log, .. } = &mut *self.state();
        for (_, key, _) in
            log.iter().filter(|(method, key, _)| method == "DELETE" && key.contains("/sha256/"))
        {
            objects.remove(key);
        }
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
        let draw = |random: &mut Random| (random.below(20) as u64, random.below(30));
        let (delay_ms, fault) = state.lock().unwrap().faults.as_mut().map_or((0, usize::MAX), draw);
        std::thread::sleep(Duration::from_millis(delay_ms));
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
        let answered = (fault != 0).then(|| state.lock().unwrap().answer(&request)).filter(|_| fault != 1);
        let (status, headers, body) = answered.unwrap_or((503, String::new(), Vec::new()));
        let head = format!(
            "HTTP/1.1 {status} \r\ncontent-length: {}\r\netag: \"e\"\r\n\
             last-modified: Mon, 01 Jan 2024 00:00:00 GMT\r\n{headers}\r\n",
            body.len()
        );
        stream.write_all(
            &[head.as_bytes(), if request.method == "HEAD" { &[][..] } else { &body[..] }].concat(),
        )?;
    }
    Ok(())
}

fn read(input: &mut BufReader<&TcpStream>) -> io::Result<Option<Request>> {
    let lines = input.by_ref().lines().take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
    let lines = lines.collect::<io::Result<Vec<_>>>()?;
    let Some((method, rest)) = lines.first().and_then(|line| line.split_once(' ')) else { return Ok(None) };
    let target = rest.split(' ').next().unwrap_or_default().replace("%2F", "/");
    let (path, query) = target.split_once('?').unwrap_or((&target, ""));
    let pair = |(name, value): (&str, &str)| (name.to_lowercase(), value.trim().to_owned());
    let headers: BTreeMap<_, _> =
        lines[1..].iter().filter_map(|line| line.split_once(':')).map(pair).collect();
    let mut body = vec![0; headers.get("content-length").map_or(0, |length| length.parse().unwrap())];
    input.read_exact(&mut body)?;
    Ok(Some(Request {
        method: method.to_owned(),
        key: path.trim_start_matches("/images").trim_start_matches('/').to_owned(),
        query: query.split('&').filter_map(|one| one.split_once('=')).map(pair).collect(),
        headers,
        body,
    }))
}

impl State {
    fn answer(&mut self, request: &Request) -> Response {
        let Request { method, key, query, headers, body } = request;
        let name = query.get("prefix").unwrap_or(key);
        let is_refused = (method == "DELETE" && self.refuses_deletions)
            || self.refuses.is_some_and(|part| name.contains(part));
        let mut response = match (method.as_str(), self.objects.get(key)) {
            _ if is_refused => (403, String::new(), b"<Error><Code>AccessDenied</Code></Error>".to_vec()),
            ("GET", _) if query.contains_key("list-type") => (200, String::new(), self.list(query).into()),
            ("PUT", _) => {
                assert!(!headers.contains_key("x-amz-copy-source") || !key.contains("quarantine"), "{key}");
                let source = headers.get("x-amz-copy-source").map(|source| source.replace("%2F", "/"));
                let copied =
                    source.and_then(|source| self.objects.get(source.split_once("images/")?.1).cloned());
                self.objects.insert(key.clone(), copied.unwrap_or_else(|| body.clone()));
                (200, String::new(), Vec::new())
            }
            ("DELETE", _) => {
                self.objects.remove(key);
                (204, String::new(), Vec::new())
            }
            (_, None) => (404, String::new(), b"<Error><Code>NoSuchKey</Code></Error>".to_vec()),
            (_, Some(bytes)) => match headers.get("range").and_then(|range| range[6..].split_once('-')) {
                None => (200, String::new(), bytes.clone()),
                Some((first, last)) => {
                    let (first, size): (usize, _) = (first.parse().unwrap(), bytes.len());
                    let last = last.parse().unwrap_or(usize::MAX).min(size - 1);
                    (
                        206,
                        format!("content-range: bytes {first}-{last}/{size}\r\n"),
                        bytes[first..=last].to_vec(),
                    )
                }
            },
        };
        if method == "GET" && key.contains("/blobs/") && response.2.len() > 1_000 && self.bad_reads > 0 {
            response.2[self.bad_reads] ^= 1;
            self.bad_reads -= 1;
        }
        self.log.push((method.clone(), key.clone(), response.2.len()));
        response
    }

    fn list(&self, query: &BTreeMap<String, String>) -> String {
        let parameter = |name: &str| query.get(name).map_or("", String::as_str);
        let (prefix, mut entries) = (parameter("prefix"), Vec::new());
        for (key, bytes) in self.objects.iter().filter(|(key, _)| key.as_str() > parameter("start-after")) {
            let Some(rest) = key.strip_prefix(prefix) else { continue };
            entries.push(match rest.split_once('/').filter(|_| query.contains_key("delimiter")) {
                Some((folder, _)) => format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>"),
                None => format!(
                    "<Contents><Key>{key}</Key><Size>{}</Size><LastModified>{WRITTEN}</LastModified></Contents>",
                    bytes.len()
                ),
            });
        }
        entries.dedup();
        format!("<ListBucketResult>{}</ListBucketResult>", entries.concat())
    }
}
