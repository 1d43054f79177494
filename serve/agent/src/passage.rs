//! A guest passes the REST API and the console on to a member, with the credentials in the request and no others.

use dockless_common::call::Call;
use dockless_common::connection::proxy::RequestOrigin;
use dockless_common::reply;
use http::{HeaderMap, HeaderName, Uri, header};

use crate::{Agent, Answer, forward};

/// What the names of the console's cookies begin with.
const COOKIE_PREFIX: &str = "dockless-";

const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");

impl Agent {
    /// Lets a member answer a request for `uri`. The guest has already refused those of other web sites.
    ///
    /// # Errors
    /// If no member answers.
    pub async fn pass_to_member(&self, call: &mut Call<'_>, uri: &Uri, origin: &RequestOrigin) -> Answer {
        let body = forward::read_body(call.body).await?;
        let mut request = forward::request(call, uri, body);
        let headers = request.headers_mut();
        reply::set(headers, FORWARDED_PROTO, origin.scheme.as_str());
        origin.host.iter().for_each(|host| reply::set(headers, FORWARDED_HOST, host));
        headers.extend(call.headers.get(FORWARDED_PREFIX).map(|prefix| (FORWARDED_PREFIX, prefix.clone())));
        own_cookies(call.headers).iter().for_each(|cookies| reply::set(headers, header::COOKIE, cookies));
        let mut answer = self.send(request).await.map_err(|why| self.unreachable(why))?;
        // Members set it for guests of 0.4.0.
        answer.headers_mut().remove(reply::AGENT);
        forward::relay(call, answer).await
    }
}

/// The cookies of the console. A browser also sends those of all other programs on this machine.
fn own_cookies(headers: &HeaderMap) -> Option<String> {
    let lines = headers.get_all(header::COOKIE).iter().filter_map(|line| line.to_str().ok());
    let pairs = lines.flat_map(|line| line.split(';')).map(str::trim);
    let own: Vec<&str> = pairs.filter(|pair| pair.starts_with(COOKIE_PREFIX)).collect();
    (!own.is_empty()).then(|| own.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cookies_of_other_programs_stay_here() {
        let mut headers = HeaderMap::new();
        headers.append(header::COOKIE, "jupyter=secret".parse().unwrap());
        assert_eq!(own_cookies(&headers), None);
        headers.append(header::COOKIE, "a=dockless-; dockless-5000=x;dockless-5000-login=y".parse().unwrap());
        assert_eq!(own_cookies(&headers).unwrap(), "dockless-5000=x; dockless-5000-login=y");
    }
}
