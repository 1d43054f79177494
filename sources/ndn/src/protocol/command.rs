//! Management commands of forwarders: programs register the prefixes that they answer.

use std::time::Duration;

use bytes::Bytes;

use super::data::DataFields;
use super::name::{Component, Name, kind};
use super::signature::Signer;
use super::tlv::{self, Malformed, Reader};

const PARAMETERS: u32 = 104;
const NAME: u32 = 7;
const FACE_ID: u32 = 105;
const COST: u32 = 106;
const FLAGS: u32 = 108;
const EXPIRATION: u32 = 109;
const ORIGIN: u32 = 111;
const RESPONSE: u32 = 101;
const STATUS_CODE: u32 = 102;
const STATUS_TEXT: u32 = 103;
const RIB_ENTRY: u32 = 128;
const ROUTE: u32 = 129;

/// The longest list of routes: a packet without its name and signature.
const LIST_BYTES_MAX: usize = 8000;

/// The origin that clients state.
const ORIGIN_CLIENT: u64 = 65;
/// Routes of shorter prefixes do not apply below this one.
const CAPTURE: u64 = 2;

/// Who may send a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Programs on the forwarder's machine.
    Local,
    /// Machines next to the forwarder.
    Neighbour,
}

/// What a command does with a prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Sends Interests below the prefix to a face.
    Register,
    /// Ends that.
    Unregister,
}

/// A command about a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// What to do.
    pub verb: Verb,
    pub prefix: Name,
    /// The face; the one that sends the command by default.
    pub face: Option<u64>,
    /// The cost of the route. Lower ones are preferred.
    pub cost: u64,
    /// When the route ends by itself.
    pub expires: Option<Duration>,
}

fn below(scope: Scope) -> Name {
    let scope: &[u8] = match scope {
        Scope::Local => b"localhost",
        Scope::Neighbour => b"localhop",
    };
    Name::default().with(kind::GENERIC, scope).with(kind::GENERIC, b"nfd").with(kind::GENERIC, b"rib")
}

impl Command {
    /// Registers `prefix` for the face that sends the command, for `expires`.
    #[must_use]
    pub fn register(prefix: Name, expires: Duration) -> Self {
        Self { verb: Verb::Register, prefix, face: None, cost: 0, expires: Some(expires) }
    }

    /// The name of the Interest that carries the command. It has to be signed.
    #[must_use]
    pub fn name(&self, scope: Scope) -> Name {
        let verb: &[u8] = match self.verb {
            Verb::Register => b"register",
            Verb::Unregister => b"unregister",
        };
        below(scope).with(kind::GENERIC, verb).with(kind::GENERIC, &self.parameters())
    }

    fn parameters(&self) -> Vec<u8> {
        let mut value = self.prefix.to_element();
        if let Some(face) = self.face {
            tlv::put_number(&mut value, FACE_ID, face);
        }
        tlv::put_number(&mut value, ORIGIN, ORIGIN_CLIENT);
        if self.verb == Verb::Register {
            tlv::put_number(&mut value, COST, self.cost);
            tlv::put_number(&mut value, FLAGS, CAPTURE);
            if let Some(expires) = self.expires {
                let expires = u64::try_from(expires.as_millis()).unwrap_or(u64::MAX);
                tlv::put_number(&mut value, EXPIRATION, expires);
            }
        }
        tlv::element(PARAMETERS, &value)
    }

    /// Reads the name of an Interest; `None` if it is no command about a prefix.
    ///
    /// # Errors
    /// If the parameters are malformed.
    pub fn read(name: &Name) -> Result<Option<(Self, Scope)>, Malformed> {
        let mut parts = name.components();
        let scope = match parts.next() {
            Some(Component { value: b"localhost", .. }) => Scope::Local,
            Some(Component { value: b"localhop", .. }) => Scope::Neighbour,
            _ => return Ok(None),
        };
        let mut next = || parts.next().map(|part| part.value);
        if next() != Some(b"nfd") || next() != Some(b"rib") {
            return Ok(None);
        }
        let verb = match parts.next() {
            Some(Component { value: b"register", .. }) => Verb::Register,
            Some(Component { value: b"unregister", .. }) => Verb::Unregister,
            _ => return Ok(None),
        };
        let value = parts.next().map(|component| component.value).unwrap_or_default();
        let parameters = Reader::new(value).read()?.filter(|element| element.kind == PARAMETERS);
        let parameters = parameters.ok_or(Malformed("a command has no parameters"))?;
        let mut command = Self { verb, prefix: Name::default(), face: None, cost: 0, expires: None };
        let (mut reader, mut named) = (Reader::new(parameters.value), false);
        while let Some(field) = reader.read()? {
            match field.kind {
                NAME => {
                    command.prefix = Name::decode(Bytes::copy_from_slice(field.value))?;
                    named = true;
                }
                FACE_ID => command.face = Some(field.number()?).filter(|face| *face != 0),
                COST => command.cost = field.number()?,
                EXPIRATION => command.expires = Some(Duration::from_millis(field.number()?)),
                _ => {}
            }
        }
        if named { Ok(Some((command, scope))) } else { Err(Malformed("a command names no prefix")) }
    }

    /// The answer to the Interest `name`: an HTTP-like status, and the command as it was understood.
    #[must_use]
    pub fn answer(&self, name: &Name, code: u64, text: &str) -> Bytes {
        let mut value = Vec::new();
        tlv::put_number(&mut value, STATUS_CODE, code);
        tlv::put(&mut value, STATUS_TEXT, text.as_bytes());
        value.extend_from_slice(&self.parameters());
        let fields = DataFields { freshness: Duration::from_secs(1), ..DataFields::default() };
        fields.encode(name, &tlv::element(RESPONSE, &value), &Signer::Digest)
    }
}

/// Whether the name asks for the list of routes.
#[must_use]
pub fn asks_for_routes(name: &Name) -> bool {
    let mut parts = name.components().map(|part| part.value);
    let scope = parts.next();
    (scope == Some(b"localhost") || scope == Some(b"localhop")) && parts.eq([&b"nfd"[..], b"rib", b"list"])
}

/// The answer to the Interest `name` for the list of routes, as far as one packet holds it. `version` increases.
#[must_use]
pub fn list_routes<'a>(
    name: &Name,
    version: u64,
    routes: impl Iterator<Item = (&'a Name, u64, u64)>,
) -> Bytes {
    let mut list = Vec::new();
    for (prefix, face, cost) in routes {
        let mut route = Vec::new();
        tlv::put_number(&mut route, FACE_ID, face);
        tlv::put_number(&mut route, ORIGIN, ORIGIN_CLIENT);
        tlv::put_number(&mut route, COST, cost);
        tlv::put_number(&mut route, FLAGS, CAPTURE);
        let mut entry = prefix.to_element();
        tlv::put(&mut entry, ROUTE, &route);
        let entry = tlv::element(RIB_ENTRY, &entry);
        if list.len() + entry.len() > LIST_BYTES_MAX {
            break;
        }
        list.extend_from_slice(&entry);
    }
    let name = name.with_number(kind::VERSION, version).with_number(kind::SEGMENT, 0);
    let freshness = Duration::from_secs(1);
    DataFields { freshness, final_segment: Some(0), ..DataFields::default() }.encode(
        &name,
        &list,
        &Signer::Digest,
    )
}

/// Reads the status in the answer to a command: 200 if it was done.
///
/// # Errors
/// If it is no such answer.
pub fn status(content: &[u8]) -> Result<(u64, String), Malformed> {
    let malformed = Malformed("the answer to a command has no status");
    let response = Reader::new(content).read()?.filter(|element| element.kind == RESPONSE);
    let mut fields = Reader::new(response.ok_or(malformed)?.value);
    let (mut code, mut text) = (None, String::new());
    while let Some(field) = fields.read()? {
        match field.kind {
            STATUS_CODE => code = Some(field.number()?),
            STATUS_TEXT => text = String::from_utf8_lossy(field.value).into_owned(),
            _ => {}
        }
    }
    Ok((code.ok_or(malformed)?, text))
}
