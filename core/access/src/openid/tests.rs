//! A login at a small provider on this machine.

use std::sync::{Arc, Mutex};

use crate::IdentityProvider as _;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dockless_runtime::Runtime;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use crate::openid::{OpenIdProvider, Settings};

/// Answers the description, the token endpoint and the userinfo endpoint, which describes the user `described`. `nonce` is
/// what the next ID token says.
async fn provider(nonce: Arc<Mutex<String>>, described: &'static str) -> String {
    provider_with(nonce, described, &[], IN_BODY).await
}

/// The client's secret in the form, and in the header as `dockless:se%3Acret%2B`.
const IN_BODY: &str = "client_id=dockless&client_secret=se%3Acret%2B";
const IN_HEADER: &str = "Basic ZG9ja2xlc3M6c2UlM0FjcmV0JTJC";

/// As [`provider`]. It announces `methods`, and accepts only requests for tokens that contain `secret`.
async fn provider_with(
    nonce: Arc<Mutex<String>>,
    described: &'static str,
    methods: &'static [&str],
    secret: &'static str,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let issuer = format!("http://{}", listener.local_addr().unwrap());
    let own = issuer.clone();
    Runtime::real().spawn("provider", async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = vec![0; 16 << 10];
            let length = stream.read(&mut request).await.unwrap();
            let request = String::from_utf8_lossy(&request[..length]).into_owned();
            let (status, body) = if request.starts_with("GET /.well-known/openid-configuration ") {
                let endpoint = |name: &str| format!("{own}/{name}");
                let body = json!({
                    "issuer": own,
                    "authorization_endpoint": endpoint("auth"),
                    "token_endpoint": endpoint("token"),
                    "userinfo_endpoint": endpoint("userinfo"),
                    "token_endpoint_auth_methods_supported": methods,
                });
                (200, body)
            } else if request.starts_with("POST /token ") && !request.contains(secret) {
                (401, json!({ "error": "invalid_client" }))
            } else if request.starts_with("POST /token ") && request.contains("code=good") {
                let claims = json!({
                    "iss": own, "sub": "7", "aud": "dockless", "exp": 99_999_999_999_u64,
                    "nonce": *nonce.lock().unwrap(), "email": "Alice@example.org",
                });
                let token = format!("e30.{}.c2ln", URL_SAFE_NO_PAD.encode(claims.to_string()));
                (200, json!({ "id_token": token, "access_token": "x", "token_type": "Bearer" }))
            } else if request.starts_with("GET /userinfo ") && request.contains("uthorization: Bearer x\r\n")
            {
                (200, json!({ "sub": described, "preferred_username": "bella" }))
            } else {
                (400, json!({ "error": "invalid_grant" }))
            };
            let body = body.to_string();
            let head =
                format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", body.len());
            stream.write_all((head + &body).as_bytes()).await.unwrap();
        }
    });
    issuer
}

fn settings(issuer: &str) -> Settings {
    Settings {
        issuer: issuer.to_owned(),
        client_id: "dockless".to_owned(),
        client_secret: Some("se:cret+".into()),
        domains: Vec::new(),
        groups_claim: "groups".to_owned(),
        scopes: Vec::new(),
        name_claim: "email".to_owned(),
        label: "Example".to_owned(),
        ca: None,
    }
}

#[tokio::test]
async fn a_user_logs_in_and_other_answers_are_refused() {
    let nonce = Arc::new(Mutex::new(String::new()));
    let issuer = provider(nonce.clone(), "7").await;
    let client = OpenIdProvider::new(Runtime::real(), settings(&issuer)).unwrap();
    let callback = "http://127.0.0.1:5000/login/openid/callback";
    let begun = client.begin(callback).await.unwrap();
    assert!(begun.url.starts_with(&format!("{issuer}/auth?response_type=code&")), "{}", begun.url);
    assert!(begun.url.contains("code_challenge_method=S256"));
    let (state, rest) = begun.proof.split_once('.').unwrap();
    *nonce.lock().unwrap() = rest.split('.').next().unwrap().to_owned();
    let user = client.finish(callback, &begun.proof, state, "good").await.unwrap();
    assert_eq!((user.name.as_str(), user.identity.subject.as_str()), ("alice@example-org", "7"));
    assert!(
        client
            .finish(callback, &begun.proof, "other", "good")
            .await
            .unwrap_err()
            .to_string()
            .contains("begin again")
    );
    assert!(client.finish(callback, "", "", "good").await.is_err());
    assert!(
        client
            .finish(callback, &begun.proof, state, "bad")
            .await
            .unwrap_err()
            .to_string()
            .contains("invalid_grant")
    );
    *nonce.lock().unwrap() = "stolen".to_owned();
    assert!(
        client
            .finish(callback, &begun.proof, state, "good")
            .await
            .unwrap_err()
            .to_string()
            .contains("another login")
    );
}

#[tokio::test]
async fn a_name_that_the_token_lacks_is_asked_for() {
    for (described, expected) in [("7", Ok("bella")), ("8", Err("another user"))] {
        let nonce = Arc::new(Mutex::new(String::new()));
        let issuer = provider(nonce.clone(), described).await;
        let settings = Settings { name_claim: "preferred_username".to_owned(), ..settings(&issuer) };
        let client = OpenIdProvider::new(Runtime::real(), settings).unwrap();
        let begun = client.begin("http://127.0.0.1:5000/").await.unwrap();
        let (state, rest) = begun.proof.split_once('.').unwrap();
        *nonce.lock().unwrap() = rest.split('.').next().unwrap().to_owned();
        match (client.finish("http://127.0.0.1:5000/", &begun.proof, state, "good").await, expected) {
            (Ok(user), Ok(name)) => assert_eq!(user.name, name),
            (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{error}"),
            (other, _) => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn a_provider_elsewhere_needs_encryption() {
    for (issuer, accepted) in [
        ("https://login.example.org/realm", true),
        ("http://localhost:5556/dex", true),
        ("http://[::1]:5556", true),
        ("http://login.example.org", false),
        ("login.example.org", false),
        ("", false),
    ] {
        assert_eq!(OpenIdProvider::new(Runtime::real(), settings(issuer)).is_ok(), accepted, "{issuer}");
    }
}

#[tokio::test]
async fn the_secret_is_sent_in_the_way_that_the_provider_accepts() {
    const BOTH: &[&str] = &["client_secret_basic", "client_secret_post"];
    for (methods, secret) in [(&BOTH[..1], IN_HEADER), (BOTH, IN_HEADER), (BOTH, IN_BODY), (BOTH, "another")]
    {
        let issuer = provider_with(Arc::new(Mutex::new("n".to_owned())), "7", methods, secret).await;
        let client = OpenIdProvider::new(Runtime::real(), settings(&issuer)).unwrap();
        let refusal = client.finish("http://127.0.0.1:5000/", "s.n.v", "s", "good").await.err();
        assert_eq!(
            refusal.map(|error| error.to_string()).as_deref(),
            (secret == "another").then_some("the provider refuses: invalid_client")
        );
    }
}
