//! A bucket with the protocol of Amazon S3 that can be slow, fail, lie, and repeat old requests. It checks no signatures.
//! Its caller brings the connections and the time.

use std::collections::BTreeMap;
use std::time::Duration;

use dockless_runtime::simulation::Random;

/// Its objects count as written long ago.
const WRITTEN: &str = "2024-01-01T00:00:00Z";

/// The objects of the bucket `images`, and how it misbehaves.
#[derive(Default)]
pub struct State {
    /// By their keys.
    pub objects: BTreeMap<String, Vec<u8>>,
    /// The method, the key and the bytes of the response, for each request.
    pub log: Vec<(String, String, usize)>,
    /// Delays requests by up to 20 ms, and fails one in 15, before or after its effect.
    pub faults: Option<Random>,
    /// Delays the requests for blobs that have this method.
    pub slow: Option<(&'static str, Duration)>,
    /// The number of those that wait.
    pub waiting: usize,
    /// The most that have waited.
    pub waiting_max: usize,
    /// As a policy without the right to delete.
    pub refuses_deletions: bool,
    /// As a policy without rights for the keys that contain this.
    pub refuses: Option<&'static str>,
    /// So many of the next responses with a blob get a wrong byte, each in another place.
    pub bad_reads: usize,
    /// Leaves blobs out of its lists.
    pub hides_blobs: bool,
}

/// A request to the bucket.
pub struct Request {
    /// Such as `GET`.
    pub method: String,
    /// The key of its object.
    pub key: String,
    query: BTreeMap<String, String>,
    headers: BTreeMap<String, String>,
    /// It has its length already, and is for the caller to fill.
    pub body: Vec<u8>,
}

/// The status, further header lines, and the body.
type Response = (u16, String, Vec<u8>);

impl Request {
    /// From the lines of its head; `None` if there are none.
    #[must_use]
    pub fn parse(lines: &[String]) -> Option<Self> {
        let (method, rest) = lines.first()?.split_once(' ')?;
        let target = rest.split(' ').next()?.replace("%2F", "/");
        let (path, query) = target.split_once('?').unwrap_or((&target, ""));
        let pair = |(name, value): (&str, &str)| (name.to_lowercase(), value.trim().to_owned());
        let headers: BTreeMap<_, _> =
            lines[1..].iter().filter_map(|line| line.split_once(':')).map(pair).collect();
        Some(Self {
            method: method.to_owned(),
            key: path.split_once("/images")?.1.trim_start_matches('/').to_owned(),
            query: query.split('&').filter_map(|one| one.split_once('=')).map(pair).collect(),
            body: vec![0; headers.get("content-length").map_or(Some(0), |length| length.parse().ok())?],
            headers,
        })
    }
}

impl State {
    /// Lets every request that has deleted a blob arrive once more, as if from a member that was paused until now.
    pub fn repeat_deletions(&mut self) {
        for (_, key, _) in
            self.log.iter().filter(|(method, key, _)| method == "DELETE" && key.contains("/sha256/"))
        {
            self.objects.remove(key);
        }
    }

    /// The keys that contain `part`.
    #[must_use]
    pub fn keys(&self, part: &str) -> Vec<String> {
        self.objects.keys().filter(|key| key.contains(part)).cloned().collect()
    }

    /// How long the next request is on its way.
    pub fn delay(&mut self) -> Duration {
        Duration::from_millis(self.faults.as_mut().map_or(0, |random| random.below(20) as u64))
    }

    /// Carries out a request, and returns the bytes of its response.
    pub fn respond(&mut self, request: &Request) -> Vec<u8> {
        let fault = self.faults.as_mut().map_or(usize::MAX, |random| random.below(30));
        let answered = (fault != 0).then(|| self.answer(request)).filter(|_| fault != 1);
        let (status, headers, body) = answered.unwrap_or((503, String::new(), Vec::new()));
        let head = format!(
            "HTTP/1.1 {status} \r\ncontent-length: {}\r\netag: \"e\"\r\n\
             last-modified: Mon, 01 Jan 2024 00:00:00 GMT\r\n{headers}\r\n",
            body.len()
        );
        [head.as_bytes(), if request.method == "HEAD" { &[][..] } else { &body[..] }].concat()
    }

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
                    let (first, size): (usize, _) = (first.parse().unwrap_or(0), bytes.len());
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
        let is_listed =
            |key: &str| key > parameter("start-after") && !(self.hides_blobs && key.contains("/blobs/"));
        for (key, bytes) in self.objects.iter().filter(|(key, _)| is_listed(key)) {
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
