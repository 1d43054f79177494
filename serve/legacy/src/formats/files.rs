//! Signed lists of files, and encryption of files of any size.

mod encrypt;
mod hash;
mod keys;
mod meta;
#[cfg(test)]
mod tests;

pub use encrypt::{Decryptor, EncryptError, Encryptor, decrypted_size};
pub use hash::{FileHasher, FileHashes};
pub use keys::{KeyError, NamespaceKey, fingerprint};
pub use meta::{Item, Meta, MetaError, Method, NEVER_EXPIRES, verify};
