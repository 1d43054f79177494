//! Text files as people save them, and the PEM blocks in them.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_PAD_INDIFFERENT;

use crate::keys::KeyError;

/// The text of a file in UTF-8 or UTF-16, without a byte order mark. Invalid bytes become U+FFFD.
pub fn decode(file: &[u8]) -> Cow<'_, str> {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes.as_chunks().0.iter().copied().map(unit).collect();
        Cow::Owned(String::from_utf16_lossy(&units))
    };
    match file {
        [0xef, 0xbb, 0xbf, rest @ ..] => String::from_utf8_lossy(rest),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [1..0x80, 0, 1..0x80, 0, ..] => utf16(file, u16::from_le_bytes),
        [0, 1..0x80, 0, 1..0x80, ..] => utf16(file, u16::from_be_bytes),
        _ => String::from_utf8_lossy(file),
    }
}

/// What stands between `-----BEGIN label-----` and its end.
pub(crate) struct PemBlock {
    pub label: String,
    /// The value of the header `DEK-Info`, with which OpenSSL's traditional format names its cipher.
    pub cipher: Option<String>,
    pub bytes: Vec<u8>,
}

/// The PEM blocks of a text; other text is ignored.
pub(crate) fn pem_blocks(text: &str) -> Result<Vec<PemBlock>, KeyError> {
    let mut blocks = Vec::new();
    for block in text.split("-----BEGIN ").skip(1) {
        let (label, rest) = block.split_once("-----").unwrap_or(("PEM", ""));
        let damaged = || KeyError::Invalid(format!("has a block \"{label:.40}\" that is damaged or cut off"));
        let (body, _) = rest.split_once(&format!("-----END {label}-----")).ok_or_else(damaged)?;
        let (headers, data): (Vec<_>, Vec<_>) = body.split(['\r', '\n']).partition(|line| line.contains(':'));
        let cipher =
            headers.iter().find_map(|line| Some(line.trim().strip_prefix("DEK-Info:")?.trim().to_owned()));
        let data: String = data.iter().flat_map(|line| line.split_whitespace()).collect();
        let bytes = STANDARD_PAD_INDIFFERENT.decode(data).map_err(|_| damaged())?;
        blocks.push(PemBlock { label: label.to_owned(), cipher, bytes });
    }
    Ok(blocks)
}
