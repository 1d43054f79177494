//! The rows of the console and the REST API: how long each page takes on a node with many users and repositories.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::table::{Row, Table};
use super::{Plan, driver, servers};

/// What the node holds. Each of the first users has one of the repositories.
const REPOSITORIES: u64 = 100_000;
const USERS: u64 = 1_000;

/// Requests for each page and round.
const TIMES: usize = 5;

/// The password of the two users who log in.
const PASSWORD: &str = "correct+horse";

/// Pages, by what they show. Those that begin with `/api` are lists of the REST API.
const PAGES: [(&str, &str); 24] = [
    ("repositories", "/"),
    ("repositories, by pulls", "/?sort=pulls"),
    ("repositories, filter finds nothing", "/?severity=critical"),
    ("search for a digest", "/?q=sha256:0123456789ab"),
    ("search, many found", "/?q=user9"),
    ("search, nothing found", "/?q=nothing"),
    ("a repository", "/repositories/user1/app"),
    ("an image", "/images/user1/app:TAG"),
    ("retention", "/retention?repository=user1/app&keep=1"),
    ("activity", "/activity"),
    ("disk space", "/disk"),
    ("nodes", "/nodes"),
    ("users", "/users"),
    ("organisations", "/organisations"),
    ("account", "/account"),
    ("API, repositories", "/api/v1/repositories"),
    ("API, search, nothing found", "/api/v1/repositories?q=nothing"),
    ("API, largest repositories", "/api/v1/repositories?sort=size"),
    ("API, tags", "/api/v1/repositories/user1/app/tags"),
    ("API, changes", "/api/v1/changes"),
    ("API, pulls", "/api/v1/pulls"),
    ("API, users", "/api/v1/users"),
    ("API, tokens", "/api/v1/tokens"),
    ("docker search, nothing found", "/v1/search?q=nothing"),
];

/// Pages that only administrators see.
const OF_ADMINISTRATORS: [&str; 3] = ["nodes", "users", "API, pulls"];

/// How long each page takes for an administrator, and for a user who sees one repository.
pub(crate) fn rows(root: &Path, plan: &Plan, table: &mut Table) -> Result<(), String> {
    let data = plan.scratch.join("console");
    fill(root, &data)?;
    let node = servers::dockless_with(root, &data, &["--accounts"])?;
    for user in ["root", "user1"] {
        let mut command = Command::new(driver::program(root, "dockless"));
        command.args(["user", "add", user, "--password-stdin", "--data"]).arg(&data);
        command.args((user == "root").then_some("--administrator"));
        with_input(&mut command, &PASSWORD.replace('+', " "))?;
    }
    let [root_login, user_login] = [log_in(node.address, "root")?, log_in(node.address, "user1")?];
    for number in (0..USERS).filter(|number| *number != 1) {
        let body = format!(r#"{{"name": "user{number}"}}"#);
        let token = basic("root");
        ask(node.address, "POST /api/v1/users", &[("authorization", &token)], &body)?;
    }
    let tags = ask(
        node.address,
        "GET /api/v1/repositories/user1/app/tags",
        &[("authorization", &basic("root"))],
        "",
    )?;
    let tag = tags.1.split(r#""tag":""#).nth(1).and_then(|rest| rest.split('"').next()).unwrap_or("latest");
    for (name, path) in PAGES {
        let path = path.replace("TAG", tag);
        for (user, cookie) in [("root", &root_login), ("user1", &user_login)] {
            if user != "root" && OF_ADMINISTRATORS.contains(&name) {
                continue;
            }
            let who = if user == "root" { "administrator" } else { "user" };
            let mut row = Row::new(&format!("console: {name}, {who}"), "ms", None);
            if !plan.only.has(&row.name) {
                continue;
            }
            let login = if path.starts_with("/api") || path.starts_with("/v1") {
                ("authorization", basic(user))
            } else {
                ("cookie", cookie.clone())
            };
            let headers = [("accept", "text/html"), (login.0, login.1.as_str())];
            for _ in 0..plan.rounds * TIMES {
                let (took, _) = ask(node.address, &format!("GET {path}"), &headers, "")?;
                row.add("dockless", took.as_secs_f64() * 1000.0);
            }
            table.push(row);
        }
    }
    Ok(())
}

/// Fills a node that nobody has to log in to.
fn fill(root: &Path, data: &Path) -> Result<(), String> {
    let node = servers::dockless(root, data)?;
    let words = [
        "put-manifests".to_owned(),
        format!("to={}", node.address),
        format!("count={REPOSITORIES}"),
        "connections=64".to_owned(),
        "repository=user{i}/app".to_owned(),
    ];
    driver::load(root, &words).map(drop)
}

fn with_input(command: &mut Command, input: &str) -> Result<(), String> {
    let failed = |error: std::io::Error| format!("dockless: {error}");
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().map_err(failed)?;
    child.stdin.take().ok_or("no input")?.write_all(input.as_bytes()).map_err(failed)?;
    let status = child.wait().map_err(failed)?;
    if status.success() { Ok(()) } else { Err(format!("{command:?}: {status}")) }
}

/// The `Authorization` of a user.
fn basic(user: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{user}:{}", PASSWORD.replace('+', " "))))
}

/// Logs in to the console and returns the cookie.
fn log_in(address: SocketAddr, user: &str) -> Result<String, String> {
    let (_, answer) = ask(address, "POST /login", &[], &format!("user={user}&password={PASSWORD}"))?;
    let line = answer.lines().find_map(|line| line.strip_prefix("set-cookie: "));
    let cookie = line.and_then(|line| line.split(';').next());
    cookie.map(str::to_owned).ok_or_else(|| format!("{user} cannot log in: {answer}"))
}

/// Sends a request; returns the time to the last byte, and the whole answer.
fn ask(
    address: SocketAddr,
    line: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> Result<(Duration, String), String> {
    let failed = |error: std::io::Error| format!("{line}: {error}");
    let mut request = format!(
        "{line} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\ncontent-length: {}\r\n",
        body.len()
    );
    for (name, value) in headers {
        request.push_str(&format!("{name}: {value}\r\n"));
    }
    request.push_str("\r\n");
    request.push_str(body);
    let mut stream = TcpStream::connect(address).map_err(failed)?;
    let begun = Instant::now();
    stream.write_all(request.as_bytes()).map_err(failed)?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).map_err(failed)?;
    let (took, answer) = (begun.elapsed(), String::from_utf8_lossy(&answer).into_owned());
    let status = answer.split(' ').nth(1).unwrap_or_default();
    if matches!(status, "200" | "303") { Ok((took, answer)) } else { Err(format!("{line}: {answer}")) }
}
