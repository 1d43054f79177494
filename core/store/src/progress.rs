//! The hashes of an upload, computed while it is received.
//!
//! The intermediate SHA-256 state is recorded at every *border*, which is a multiple of 256 KiB. These states give the
//! blob's *chain list*, with which each piece of the blob can be verified by itself.

use bytes::Bytes;
use dockless_oci::digest::{Algorithm, Digest, Hasher, Sha256State};

use crate::chain::recorder::ChainRecorder;
use crate::chain::{ChainList, PIECE_BYTES_MIN, STATE_BYTES};

/// All hashes that are computed in one pass over an upload.
#[derive(Clone)]
pub(crate) struct RunningHashes {
    sha256: Sha256State,
    /// Records the chain list. `None` if the upload was resumed without the hash states of its earlier part.
    chain: Option<ChainRecorder>,
    /// A second hash, if the client announced an algorithm other than SHA-256. A resumed upload has none, because the
    /// hash would miss the earlier bytes.
    hinted: Option<Hasher>,
}

/// The hashes after further bytes, until [`RunningHashes::accept`] adds them.
pub(crate) struct Hashed {
    /// Without a chain list, which may be too long to copy.
    hashes: RunningHashes,
    /// The states at the borders within these bytes.
    states: Vec<[u8; STATE_BYTES]>,
}

impl RunningHashes {
    /// The hashes of an empty upload.
    pub(crate) fn new(hint: Option<Algorithm>) -> Self {
        let hinted = hint.filter(|algorithm| *algorithm != Algorithm::Sha256).map(Hasher::new);
        Self { sha256: Sha256State::new(), chain: Some(ChainRecorder::new()), hinted }
    }

    /// Continues after the bytes that `sha256` has processed. `chain` is dropped unless it has exactly one state for
    /// each border in those bytes.
    pub(crate) fn resume(sha256: Sha256State, chain: Option<ChainRecorder>) -> Self {
        let chain = chain.filter(|chain| chain.borders() == sha256.length() / PIECE_BYTES_MIN);
        Self { sha256, chain, hinted: None }
    }

    /// The number of bytes so far.
    pub(crate) fn length(&self) -> u64 {
        self.sha256.length()
    }

    pub(crate) fn sha256(&self) -> &Sha256State {
        &self.sha256
    }

    /// Adds bytes; `border` is called with the state of the hash at every multiple of 256 KiB.
    pub(crate) fn update(&mut self, mut bytes: &[u8], mut border: impl FnMut([u8; 32])) {
        if let Some(hinted) = &mut self.hinted {
            hinted.update(bytes);
        }
        while !bytes.is_empty() {
            let until_border = PIECE_BYTES_MIN - self.length() % PIECE_BYTES_MIN;
            let taken = usize::try_from(until_border).unwrap_or(usize::MAX).min(bytes.len());
            self.sha256.update(&bytes[..taken]);
            bytes = &bytes[taken..];
            if self.length().is_multiple_of(PIECE_BYTES_MIN) {
                let state =
                    self.sha256.chaining_value().expect("256 KiB is a multiple of the block of 64 bytes");
                if let Some(chain) = &mut self.chain {
                    chain.push(state);
                }
                border(state);
            }
        }
    }

    /// Hashes bytes that may yet be rejected.
    pub(crate) fn hash_ahead(&self, parts: &[Bytes]) -> Hashed {
        let mut hashes = Self { sha256: self.sha256.clone(), chain: None, hinted: self.hinted.clone() };
        let mut states = Vec::new();
        parts.iter().for_each(|part| hashes.update(part, |state| states.push(state)));
        Hashed { hashes, states }
    }

    /// Adds the bytes of the latest [`RunningHashes::hash_ahead`], and returns the states at their borders.
    pub(crate) fn accept(&mut self, Hashed { hashes, states }: Hashed) -> Vec<[u8; STATE_BYTES]> {
        self.sha256 = hashes.sha256;
        self.hinted = hashes.hinted;
        if let Some(chain) = &mut self.chain {
            states.iter().for_each(|state| chain.push(*state));
        }
        states
    }

    /// The digest of all bytes so far, if it can be computed without reading them again.
    pub(crate) fn digest(&self, algorithm: Algorithm) -> Option<Digest> {
        if algorithm == Algorithm::Sha256 {
            return Some(self.sha256.finish());
        }
        match &self.hinted {
            Some(hinted) if hinted.algorithm() == algorithm => Some(hinted.clone().finish()),
            _ => None,
        }
    }

    /// The part of the chain list that is known so far. `size` is the size that the complete blob will have.
    pub(crate) fn partial_chain(&self, size: u64) -> Option<ChainList> {
        if size < self.length() {
            return None;
        }
        Some(self.chain.clone()?.partial_list(size))
    }

    /// The chain list, if all of its states were recorded.
    pub(crate) fn chain(&self) -> Option<ChainList> {
        self.chain.clone()?.list(self.length())
    }
}
