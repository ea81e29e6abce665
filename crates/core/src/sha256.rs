//! SHA-256 from ring, whose assembly is twice as fast as `sha2` on processors without SHA instructions.

use ring::digest::{Context, SHA256};

/// An incremental SHA-256 hasher.
#[derive(Clone)]
pub struct Sha256(Context);

impl Default for Sha256 {
    fn default() -> Sha256 {
        Sha256(Context::new(&SHA256))
    }
}

impl Sha256 {
    /// Hashes the concatenation of these parts.
    pub fn hash_parts<'p>(parts: impl IntoIterator<Item = &'p [u8]>) -> [u8; 32] {
        let mut hash = Sha256::default();
        parts.into_iter().for_each(|part| hash.update(part));
        hash.finalize()
    }

    pub fn update(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.update(bytes.as_ref());
    }

    pub fn finalize(self) -> [u8; 32] {
        self.0.finish().as_ref().try_into().expect("it has 32 bytes")
    }
}
