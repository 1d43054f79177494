//! Debian's OpenLDAP server, with the people and groups of a small company.

use std::net::TcpStream;
use std::process::Command;

use dockless_testkit::process::free_port;

use crate::inside::{Daemon, Sandbox};

pub(super) const PASSWORD: &str = "correct horse";
const ROOT: &str = "cn=root,dc=example,dc=org";

/// By the name in `uid`, with the `cn` as it is written in a DN.
const PEOPLE: [(&str, &str); 6] = [
    ("alice", "Alice"),
    ("bob", "Bob"),
    ("carol", "Carol"),
    ("Dana (*)", r"Doe\, Dana (*)"),
    ("library", "Library"),
    ("team", "Team"),
];

pub(super) fn dn(cn: &str) -> String {
    format!("cn={cn},ou=people,dc=example,dc=org")
}

pub(super) fn person(uid: &str, cn: &str) -> String {
    format!("dn: {}\nobjectClass: inetOrgPerson\nsn: x\nuid: {uid}\nuserPassword: {PASSWORD}\n\n", dn(cn))
}

fn group(name: &str, members: &[&str]) -> String {
    let members: String = members.iter().map(|cn| format!("member: {}\n", dn(cn))).collect();
    format!("dn: cn={name},ou=groups,dc=example,dc=org\nobjectClass: groupOfNames\n{members}\n")
}

/// Writes the database, `company-ca.crt` and `ldap-password`, and returns the command that serves at `-h URLS`. The
/// certificate has the names `ldap2.example.org` and `127.0.0.1`.
pub(super) fn prepare(sandbox: &Sandbox) -> String {
    let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2";
    let openssl = |words: &str| sandbox.tool("openssl").words(request).words(words).ok();
    openssl("-subj /CN=company -keyout company-ca.key -out company-ca.crt");
    openssl(
        "-subj /CN=slapd -keyout slapd.key -out slapd.crt -CA company-ca.crt -CAkey company-ca.key \
         -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:ldap2.example.org,IP:127.0.0.1",
    );
    std::fs::create_dir(sandbox.path("slapd")).unwrap();
    for schema in ["core", "cosine", "inetorgperson"] {
        let text = std::fs::read_to_string(format!("/etc/ldap/schema/{schema}.schema"));
        sandbox.write(&format!("{schema}.schema"), &text.expect("Debian's slapd is installed"));
    }
    let folder = sandbox.path("").display().to_string();
    // `bind_anon_dn` lets a bind without a password succeed, as in Active Directory.
    let config = format!(
        "include {folder}core.schema\ninclude {folder}cosine.schema\ninclude {folder}inetorgperson.schema\n\
         modulepath /usr/lib/ldap\nmoduleload back_mdb\nmoduleload ppolicy\nallow bind_anon_dn\n\
         TLSCertificateFile {folder}slapd.crt\nTLSCertificateKeyFile {folder}slapd.key\n\
         database mdb\ndbnosync\ndirectory {folder}slapd\nsuffix dc=example,dc=org\nrootdn {ROOT}\nrootpw root\n\
         access to attrs=userPassword by * auth\n\
         access to * by dn.exact=cn=dockless,dc=example,dc=org read by * auth\noverlay ppolicy\n"
    );
    let config = sandbox.write("slapd.conf", &config);
    sandbox.write("ldap-password", "reader\n");
    let mut entries = "dn: dc=example,dc=org\nobjectClass: domain\n\n\
                       dn: ou=people,dc=example,dc=org\nobjectClass: organizationalUnit\n\n\
                       dn: ou=groups,dc=example,dc=org\nobjectClass: organizationalUnit\n\n\
                       dn: cn=dockless,dc=example,dc=org\nobjectClass: person\nsn: x\nuserPassword: reader\n\n"
        .to_owned();
    entries.extend(PEOPLE.map(|(uid, cn)| person(uid, cn)));
    entries.push_str(&group("web-developers", &["Alice", PEOPLE[3].1]));
    entries.push_str(&group("platform", &["Bob"]));
    sandbox.tool("/usr/sbin/slapadd").arg("-f").arg(&config).input(&entries).ok();
    format!("/usr/sbin/slapd -d stats -f {}", config.display())
}

/// The `ldapmodify` that takes changes on standard input.
pub(super) fn modify(url: &str) -> String {
    format!("ldapmodify -a -x -H {url} -D {ROOT} -w root")
}

/// A server on free loopback ports.
pub(super) struct Slapd {
    daemon: Option<Daemon>,
    command: String,
    pub(super) plain_port: u16,
    pub(super) tls_port: u16,
    pub(super) sandbox: Sandbox,
}

impl Slapd {
    pub(super) fn new() -> Self {
        Self::with_rule("")
    }

    /// As a directory that shows no id of its entries.
    pub(super) fn without_ids() -> Self {
        Self::with_rule("access to attrs=entryUUID by * none\n")
    }

    fn with_rule(rule: &str) -> Self {
        let sandbox = Sandbox::new();
        let (command, plain_port, tls_port) = (prepare(&sandbox), free_port(), free_port());
        let config = std::fs::read_to_string(sandbox.path("slapd.conf")).unwrap();
        sandbox.write("slapd.conf", &config.replace("access to *", &format!("{rule}access to *")));
        let mut slapd = Self { daemon: None, command, plain_port, tls_port, sandbox };
        slapd.start();
        slapd
    }

    pub(super) fn start(&mut self) {
        let (program, arguments) = self.command.split_once(' ').unwrap();
        let mut command = Command::new(program);
        let urls = format!("ldap://127.0.0.1:{} ldaps://127.0.0.1:{}", self.plain_port, self.tls_port);
        command.args(arguments.split(' ')).args(["-h", &urls]);
        let ready = || {
            [self.plain_port, self.tls_port]
                .iter()
                .all(|port| TcpStream::connect(("127.0.0.1", *port)).is_ok())
        };
        self.daemon = Some(Daemon::start(command, self.sandbox.path("slapd.log"), ready));
    }

    pub(super) fn stop(&mut self) {
        self.daemon = None;
    }

    /// Applies changes in LDIF.
    #[track_caller]
    pub(super) fn change(&self, changes: &str) {
        let command = modify(&format!("ldap://127.0.0.1:{}", self.plain_port));
        self.sandbox.tool("env").words(&command).input(changes).ok();
    }

    /// The requests since the start.
    pub(super) fn log(&self) -> String {
        std::fs::read_to_string(self.sandbox.path("slapd.log")).unwrap()
    }
}
