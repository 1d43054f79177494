//! Reads and writes PEM.
//!
//! The crate `pem` only writes here. Its reader skips a block that is cut off, and refuses one with an empty line.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_PAD_INDIFFERENT;
use pem::{EncodeConfig, LineEnding, Pem};

use super::KeyError;

/// The decoded content between the lines `-----BEGIN label-----` and `-----END label-----`.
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
        // If the BEGIN line is cut off, the error below calls the block "PEM".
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

/// One block in PEM (RFC 7468), as openssl writes it.
pub fn to_pem(label: &str, der: &[u8]) -> String {
    pem::encode_config(&Pem::new(label, der), EncodeConfig::new().set_line_ending(LineEnding::LF))
}
