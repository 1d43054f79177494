//! `dockless login` and `logout`: logins for machines without docker or podman.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use console::Term;
use dockless_config::failure::{Exit, Failure};
use dockless_registry::CopyEndpoint as _;
use dockless_runtime::StateFile;
use dockless_runtime::disk::RealDisk;
use dockless_upstream::{Account, Settings};
use serde_json::{Map, Value, json};

use crate::admin_client::logins::{self, ClientFiles};
use crate::terminal::output;

/// The largest file of logins.
const FILE_BYTES_MAX: usize = 1 << 20;

/// `dockless login REGISTRY`.
#[derive(Args)]
#[command(after_help = "\
The login is checked, and stored unencrypted in ~/.config/dockless/auth.json.
`copy`, `move-in` and `--host` use it, and otherwise the login of podman or docker.

  dockless login registry.lan:5000
  echo \"$TOKEN\" | dockless login ghcr.io -u you --password-stdin")]
pub(crate) struct Login {
    /// The registry, as for `docker login`
    registry: String,
    /// The user; asked for if it is missing
    #[arg(short, long, value_name = "NAME")]
    username: Option<String>,
    /// Read the password or token from standard input
    #[arg(long, requires = "username")]
    password_stdin: bool,
    /// The host of the registry's token server, which receives the password, if it is another one
    #[arg(long, value_name = "HOST")]
    token_server: Option<String>,
}

/// `dockless logout REGISTRY`.
#[derive(Args)]
pub(crate) struct Logout {
    /// The registry, as for `dockless login`
    registry: String,
}

/// The file of `dockless login`, in the format of docker and podman.
struct Stored {
    file: StateFile<Value>,
    logins: Map<String, Value>,
}

impl Stored {
    fn read(files: &ClientFiles) -> Result<Self, Failure> {
        let no_home =
            || Failure::usage("there is no directory for logins").hint("set HOME or XDG_CONFIG_HOME");
        let path = files.own.clone().ok_or_else(no_home)?;
        let file = StateFile::<Value>::with_format(
            path,
            FILE_BYTES_MAX,
            |value| Ok(output::json_text(value).map_err(|failure| failure.message)?.into_bytes()),
            |bytes| Ok(serde_json::from_slice(bytes)?),
        )
        .creating_directory();
        let stored = file.load(&RealDisk).map_err(|error| Failure::failed(error.to_string()))?;
        Ok(Self {
            logins: stored.unwrap_or_default()["auths"].as_object().cloned().unwrap_or_default(),
            file,
        })
    }

    fn write(&self) -> Result<(), Failure> {
        self.file
            .save(&RealDisk, &json!({ "auths": self.logins }))
            .map_err(|error| Failure::failed(error.to_string()))
    }
}

fn only_registry(text: &str, rest: &str) -> Result<(), Failure> {
    if rest.is_empty() {
        return Ok(());
    }
    Err(Failure::usage(format!("`{text}` has a path"))
        .hint("name only the registry, such as `registry.lan:5000`"))
}

impl Login {
    /// Checks the login, and stores it.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let ((address, rest), files) = (logins::split_address(&self.registry).await?, ClientFiles::find()?);
        only_registry(&self.registry, rest)?;
        let (mut stored, host) = (Stored::read(&files)?, address.host());
        let (username, password) = self.ask()?;
        if username.is_empty() || username.contains(':') || password.is_empty() {
            return Err(Failure::usage("a login needs a user without `:`, and a password"));
        }
        let accounts = vec![Account::with_password("", &username, &password)];
        let registry =
            logins::open(Settings { accounts, ..files.settings(address, self.token_server.as_deref()) })?;
        registry.check().await.map_err(crate::transfer::copy::unusable)?;
        stored
            .logins
            .insert(host.clone(), json!({ "auth": STANDARD.encode(format!("{username}:{password}")) }));
        stored.write()?;
        output::line(&format!("logged in to {host} as {username}"))
    }

    fn ask(&self) -> Result<(String, String), Failure> {
        if let (Some(username), true) = (&self.username, self.password_stdin) {
            return Ok((username.clone(), super::user::password_from_input()?));
        }
        let terminal = Term::stderr();
        if !terminal.is_term() {
            return Err(Failure::usage("there is no terminal to ask for the password")
                .hint("add `--username NAME --password-stdin`"));
        }
        let ask = || {
            let username = match &self.username {
                Some(username) => username.clone(),
                None => terminal.write_str("User: ").and_then(|()| terminal.read_line())?,
            };
            terminal.write_str("Password: ")?;
            Ok((username, terminal.read_secure_line()?))
        };
        ask().map_err(|error: std::io::Error| Failure::failed(format!("cannot read the login: {error}")))
    }
}

impl Logout {
    /// Removes the login.
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let split = dockless_upstream::UpstreamAddress::split(&self.registry);
        let (address, rest) = split.map_err(|error| Failure::usage(error.to_string()))?;
        only_registry(&self.registry, rest)?;
        let (mut stored, host) = (Stored::read(&ClientFiles::find()?)?, address.host());
        if stored.logins.remove(&host).is_none() {
            let failure = Failure::failed(format!("`dockless login` has no login for {host}"));
            return Err(Failure {
                exit: Exit::NotFound,
                ..failure.hint("`docker logout` and `podman logout` remove theirs")
            });
        }
        stored.write()?;
        output::line(&format!("logged out of {host}"))
    }
}
