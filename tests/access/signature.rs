//! Signs requests for object storage (AWS Signature Version 4).

use dockless_oci::{Digest, hex};
use dockless_runtime::Clock as _;
use dockless_runtime::clock::real::RealClock;

use super::routes::Request;

const PAYLOAD: &str = "UNSIGNED-PAYLOAD";

/// Adds a signature to the headers, or to the query if `presigned`. The target must need no escaping.
pub(super) fn sign(request: &mut Request, (id, secret): (&str, &str), presigned: bool) {
    let now = jiff::Timestamp::from_millisecond(RealClock::new().unix_ms().try_into().unwrap()).unwrap();
    let time = now.strftime("%Y%m%dT%H%M%SZ").to_string();
    let scope = format!("{}/us-east-1/s3/aws4_request", &time[..8]);
    let Request { method, target, headers, .. } = request;
    headers.insert("host".into(), "localhost".into());
    if !presigned {
        headers
            .extend([("x-amz-date".into(), time.clone()), ("x-amz-content-sha256".into(), PAYLOAD.into())]);
    }
    let names = headers.keys().cloned().collect::<Vec<_>>().join(";");
    if presigned {
        let signing =
            format!("X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={id}/{scope}&X-Amz-Date={time}");
        let signing = format!("{signing}&X-Amz-Expires=600&X-Amz-SignedHeaders={names}");
        *target =
            dockless_testkit::push::with_parameter(target, &signing.replace('/', "%2F").replace(';', "%3B"));
    }
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let mut query: Vec<_> = query.split('&').collect();
    query.sort_unstable();
    let lines: String = headers.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
    let canonical = format!("{method}\n{path}\n{}\n{lines}\n{names}\n{PAYLOAD}", query.join("&"));
    let signed = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", Digest::sha256(canonical.as_bytes()).hex());
    let signature = hex::encode(
        &scope.split('/').chain([signed.as_str()]).fold(format!("AWS4{secret}").into_bytes(), hmac),
    );
    if presigned {
        target.push_str(&format!("&X-Amz-Signature={signature}"));
    } else {
        let value =
            format!("AWS4-HMAC-SHA256 Credential={id}/{scope}, SignedHeaders={names}, Signature={signature}");
        headers.insert("authorization".into(), value);
    }
}

/// HMAC-SHA256 for keys of up to 64 bytes.
fn hmac(mut key: Vec<u8>, text: &str) -> Vec<u8> {
    key.resize(64, 0);
    let hash = |pad: u8, rest: &[u8]| {
        let input: Vec<u8> = key.iter().map(|byte| byte ^ pad).chain(rest.iter().copied()).collect();
        hex::decode(Digest::sha256(&input).hex()).unwrap()
    };
    hash(0x5c, &hash(0x36, text.as_bytes()))
}
