//! A bounded map with two generations, which approximates LRU. When it is full, it drops the less recently used half.

use std::collections::HashMap;

/// The keyed hash of a credential, which is cached instead of the credential itself.
pub type CredentialHash = u128;

pub struct GenerationalCache<T> {
    young: HashMap<CredentialHash, T>,
    old: HashMap<CredentialHash, T>,
    half: usize,
}

impl<T> GenerationalCache<T> {
    pub fn new(entries_max: usize) -> GenerationalCache<T> {
        GenerationalCache { young: HashMap::new(), old: HashMap::new(), half: entries_max / 2 }
    }

    pub fn get(&mut self, digest: CredentialHash) -> Option<&mut T> {
        if let Some(value) = self.old.remove(&digest) {
            self.insert(digest, value);
        }
        self.young.get_mut(&digest)
    }

    pub fn insert(&mut self, digest: CredentialHash, value: T) {
        self.remove(digest);
        if self.young.len() >= self.half {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(digest, value);
    }

    pub fn remove(&mut self, digest: CredentialHash) {
        self.young.remove(&digest);
        self.old.remove(&digest);
    }
}

#[test]
fn cache_stays_bounded_under_a_flood_and_keeps_recently_used_entries() {
    let mut cache = GenerationalCache::new(10);
    cache.insert(0, "used");
    for digest in 1..1_000 {
        cache.insert(digest, "once");
        assert_eq!(cache.get(0).copied(), Some("used"));
        assert!(cache.young.len() + cache.old.len() <= 10);
    }
    assert!(cache.get(1).is_none() && cache.get(999).is_some());
}
