//! The environment variables of "Docker Registry over NDN".

use std::io::ErrorKind;
use std::path::Path;
use std::str::FromStr;

use dockless_config as config;
use dockless_config::failure::Failure;
use dockless_runtime::decode_text;
use dockless_runtime::disk::{self, RealDisk};

/// The file in the working directory that has more variables.
const FILE: &str = ".env";

/// The largest such file.
const FILE_BYTES_MAX: usize = 64 << 10;

/// Variables from the environment and the file `.env`.
pub(super) struct Variables(Vec<(String, String)>);

impl Variables {
    /// Reads them.
    pub(super) fn read() -> Result<Self, Failure> {
        let mut variables = config::environment()?;
        let bytes = disk::read_file(&RealDisk, Path::new(FILE), FILE_BYTES_MAX);
        match bytes.and_then(|bytes| decode_text(&bytes).map_err(std::io::Error::other)) {
            Ok(text) => variables.extend(parse(&text)),
            // A directory of this name is a virtual environment of Python.
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory) => {}
            Err(error) => return Err(Failure::usage(format!("cannot read `{FILE}`: {error}"))),
        }
        Ok(Self(variables))
    }

    /// The value of a variable; an empty one counts as none.
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        let (_, value) = self.0.iter().find(|(variable, _)| variable == name)?;
        Some(value.as_str()).filter(|value| !value.is_empty())
    }

    /// `flag` or else the value of a variable.
    pub(super) fn or<T: FromStr<Err: std::fmt::Display>>(
        &self,
        flag: Option<T>,
        name: &str,
    ) -> Result<Option<T>, Failure> {
        let Some(text) = self.text(name).filter(|_| flag.is_none()) else { return Ok(flag) };
        let invalid =
            |error| Failure::usage(format!("invalid value in the environment variable `{name}`: {error}"));
        text.parse().map(Some).map_err(invalid)
    }
}

/// Reads lines such as `NAME=value` or `export NAME="value"`.
fn parse(text: &str) -> Vec<(String, String)> {
    let line = |line: &str| {
        let line = line.trim();
        let line = line.strip_prefix("export ").unwrap_or(line);
        let (name, value) = line.split_once('=').filter(|_| !line.starts_with('#'))?;
        let value = value.trim();
        let quoted = ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
        Some((name.trim().to_owned(), quoted.unwrap_or(value).to_owned()))
    };
    text.lines().filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::ndn::ndnts;

    #[test]
    fn an_uplink_has_fallbacks_and_registration_can_be_switched_off() {
        let variables =
            Variables(parse("NDNTS_UPLINK=unix:///a?fallback=%2Fb&fallback=/c\nNDNTS_NFDREG=False"));
        let uplinks = ndnts::uplinks(&variables).unwrap();
        assert_eq!(uplinks, ["/a", "/b", "/c"].map(|path| path.parse().unwrap()));
        assert_eq!(ndnts::switch(&variables, "NDNTS_NFDREG").unwrap(), Some(false));
    }

    #[test]
    fn variables_are_read_from_a_file_and_override_nothing() {
        let read = parse("# comment=1\nA=1\nexport B = \"two words\"\n\nC='3'\nnothing\n");
        let expected = [("A", "1"), ("B", "two words"), ("C", "3")];
        assert_eq!(read, expected.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let variables = Variables(vec![("N".to_owned(), "5".to_owned()), ("BAD".to_owned(), "x".to_owned())]);
        assert_eq!(variables.or(None, "N").unwrap(), Some(5));
        assert_eq!(variables.or(Some(7), "N").unwrap(), Some(7));
        assert!(variables.or::<u32>(None, "BAD").unwrap_err().message.contains("`BAD`"));
    }
}
