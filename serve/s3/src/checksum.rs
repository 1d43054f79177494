//! Checksums of uploads: what the client states is checked, kept, and returned with the object.

use std::collections::BTreeMap;

use crc_fast::CrcAlgorithm;
use http::HeaderMap;
use s3s::checksum::ChecksumHasher;
use s3s::crypto::{Checksum as _, Crc32, Crc32c, Crc64Nvme, Sha1, Sha256};
use s3s::dto::{Checksum, ChecksumAlgorithm, ChecksumType};
use s3s::{S3Result, s3_error};

use crate::payload::Trailers;

/// The implemented algorithms.
pub(crate) const ALGORITHMS: [&str; 5] = ["crc32", "crc32c", "crc64nvme", "sha1", "sha256"];

/// Headers and trailers with checksums begin so.
pub(crate) const HEADER: &str = "x-amz-checksum-";

/// The header that announces trailers.
const TRAILER: &str = "x-amz-trailer";

/// Checksums in Base64 by algorithm, such as `crc32`.
pub(crate) type Checksums = BTreeMap<String, String>;

/// Copies the checksums between a map and the fields of a request or response.
macro_rules! checksum_fields {
    (read $input:expr) => {{
        let fields = [
            ("crc32", $input.checksum_crc32.clone()),
            ("crc32c", $input.checksum_crc32c.clone()),
            ("crc64nvme", $input.checksum_crc64nvme.clone()),
            ("sha1", $input.checksum_sha1.clone()),
            ("sha256", $input.checksum_sha256.clone()),
        ];
        fields
            .into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value?)))
            .collect::<$crate::checksum::Checksums>()
    }};
    (write $output:expr, $checksums:expr) => {{
        let checksums: &$crate::checksum::Checksums = $checksums;
        $output.checksum_crc32 = checksums.get("crc32").cloned();
        $output.checksum_crc32c = checksums.get("crc32c").cloned();
        $output.checksum_crc64nvme = checksums.get("crc64nvme").cloned();
        $output.checksum_sha1 = checksums.get("sha1").cloned();
        $output.checksum_sha256 = checksums.get("sha256").cloned();
    }};
}
pub(crate) use checksum_fields;

/// The hasher for one or more algorithms.
fn hasher(algorithms: &[String]) -> ChecksumHasher {
    let wants = |name: &str| algorithms.iter().any(|algorithm| algorithm == name);
    ChecksumHasher {
        crc32: wants("crc32").then(Crc32::new),
        crc32c: wants("crc32c").then(Crc32c::new),
        sha1: wants("sha1").then(Sha1::new),
        sha256: wants("sha256").then(Sha256::new),
        crc64nvme: wants("crc64nvme").then(Crc64Nvme::new),
    }
}

/// The type of the checksum of an upload in parts, unless the client asks for another one.
pub(crate) fn default_type(algorithm: &str) -> &'static str {
    if algorithm == "crc64nvme" { ChecksumType::FULL_OBJECT } else { ChecksumType::COMPOSITE }
}

/// The checksum of an object from those of its parts, each with the size of the part: the checksum of all checksums, or
/// that of the whole data (`full`), which only some algorithms allow.
pub(crate) fn of_parts(algorithm: &str, full: bool, parts: &[(&str, u64)]) -> Option<String> {
    use base64::Engine as _;
    let base64 = &base64::engine::general_purpose::STANDARD;
    let parts = parts.iter().map(|(checksum, size)| Some((base64.decode(checksum).ok()?, *size)));
    let parts = parts.collect::<Option<Vec<_>>>()?;
    if !full {
        let mut all = hasher(&[algorithm.to_owned()]);
        parts.iter().for_each(|(checksum, _)| all.update(checksum));
        let all = all.finalize();
        return Some(format!("{}-{}", checksum_fields!(read all).remove(algorithm)?, parts.len()));
    }
    let (kind, bytes) = match algorithm {
        "crc32" => (CrcAlgorithm::Crc32IsoHdlc, 4),
        "crc32c" => (CrcAlgorithm::Crc32Iscsi, 4),
        "crc64nvme" => (CrcAlgorithm::Crc64Nvme, 8),
        _ => return None,
    };
    let number = |checksum: &[u8]| checksum.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
    let mut parts = parts.iter().map(|(checksum, size)| (number(checksum), *size));
    let (first, _) = parts.next()?;
    let all = parts.fold(first, |all, (part, size)| crc_fast::checksum_combine(kind, all, part, size));
    Some(base64.encode(&all.to_be_bytes()[8 - bytes..]))
}

/// The checksums that a request states, and those that follow its body.
#[derive(Default)]
pub(crate) struct Stated {
    checksums: Checksums,
    /// The algorithms to compute.
    algorithms: Vec<String>,
    /// The algorithms whose checksums must follow the body.
    announced: Vec<String>,
    trailers: Option<Trailers>,
}

impl Stated {
    /// Computes one more checksum.
    pub(crate) fn with(mut self, algorithm: &str) -> Self {
        self.algorithms.extend(Some(algorithm.to_owned()).filter(|algorithm| !algorithm.is_empty()));
        self
    }

    pub(crate) fn new(
        checksums: Checksums,
        algorithm: Option<&ChecksumAlgorithm>,
        headers: &HeaderMap,
        trailers: Option<Trailers>,
    ) -> Self {
        let mut algorithms: Vec<String> = checksums.keys().cloned().collect();
        algorithms.extend(algorithm.map(|algorithm| algorithm.as_str().to_ascii_lowercase()));
        let announced = headers.get_all(TRAILER).iter().filter_map(|value| value.to_str().ok());
        let announced = announced.flat_map(|value| value.split(',')).map(str::to_ascii_lowercase);
        let announced: Vec<String> =
            announced.filter_map(|name| name.trim().strip_prefix(HEADER).map(str::to_owned)).collect();
        algorithms.extend(announced.iter().cloned());
        Self { checksums, algorithms, announced, trailers }
    }

    /// Computes what is stated.
    pub(crate) fn hasher(&self) -> ChecksumHasher {
        hasher(&self.algorithms)
    }

    /// Compares the computed checksums with the stated ones, after the body was read.
    pub(crate) fn check(mut self, computed: &Checksum) -> S3Result<Checksums> {
        let computed = checksum_fields!(read computed);
        self.checksums
            .extend(self.trailers.and_then(|trailers| trailers.0.get().cloned()).unwrap_or_default());
        if let Some(missing) = self.announced.iter().find(|name| !self.checksums.contains_key(*name)) {
            return Err(s3_error!(
                IncompleteBody,
                "the announced checksum ({missing}) does not follow the data"
            ));
        }
        for (algorithm, stated) in &self.checksums {
            if computed.get(algorithm).is_some_and(|computed| computed != stated) {
                return Err(s3_error!(BadDigest, "the data does not have the stated checksum ({algorithm})"));
            }
        }
        Ok(computed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksums_of_parts_give_that_of_the_whole() {
        let of = |algorithm: &str, data: &[u8]| {
            let mut one = hasher(&[algorithm.to_owned()]);
            one.update(data);
            let one = one.finalize();
            checksum_fields!(read one).remove(algorithm).unwrap()
        };
        for algorithm in ["crc32", "crc32c", "crc64nvme"] {
            let parts =
                [(of(algorithm, b"hello "), 6), (of(algorithm, b"wor"), 3), (of(algorithm, b"ld"), 2)];
            let parts: Vec<_> = parts.iter().map(|(checksum, size)| (checksum.as_str(), *size)).collect();
            assert_eq!(of_parts(algorithm, true, &parts), Some(of(algorithm, b"hello world")));
        }
        let parts = [(of("sha256", b"a"), 1), (of("sha256", b"b"), 1)];
        let parts: Vec<_> = parts.iter().map(|(checksum, size)| (checksum.as_str(), *size)).collect();
        assert!(of_parts("sha256", false, &parts).unwrap().ends_with("-2"));
        assert_eq!(of_parts("sha256", true, &parts), None);
    }
}
