//! The access tokens that one key set has verified, so that a call needs only a digest and a lookup.

use std::collections::HashMap;

use ledgermq_access::Identity;
use ring::digest::{SHA256, digest};

const BYTES_MAX: usize = 32 * 1024 * 1024;
/// Estimates of memory, beside the lengths of texts.
const TOKEN_BYTES: usize = 160;
const GROUP_BYTES: usize = 40;

pub(crate) type TokenId = [u8; 32];

pub(crate) fn id_of(token: &str) -> TokenId {
    digest(&SHA256, token.as_bytes()).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

#[derive(Default)]
pub(crate) struct Remembered {
    tokens: HashMap<TokenId, Identity>,
    bytes: usize,
}

impl Remembered {
    pub fn get(&self, id: &TokenId, now_s: u64) -> Option<Identity> {
        self.tokens.get(id).filter(|identity| now_s < identity.expires_s).cloned()
    }

    /// At the limit, it forgets the expired tokens, and arbitrary others until a quarter is free.
    pub fn insert(&mut self, id: TokenId, identity: Identity, now_s: u64) {
        if self.bytes >= BYTES_MAX {
            self.bytes = 0;
            self.tokens.retain(|_, identity| {
                let is_kept = now_s < identity.expires_s && self.bytes < BYTES_MAX / 4 * 3;
                self.bytes += if is_kept { bytes_of(identity) } else { 0 };
                is_kept
            });
        }
        self.bytes += bytes_of(&identity);
        self.bytes -= self.tokens.insert(id, identity).as_ref().map_or(0, bytes_of);
    }
}

fn bytes_of(identity: &Identity) -> usize {
    TOKEN_BYTES
        + identity.name.len()
        + identity.groups.iter().map(|group| GROUP_BYTES + group.len()).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_fleet_is_remembered_and_a_full_table_keeps_most_of_it() {
        let (mut remembered, id) = (Remembered::default(), |number: usize| id_of(&number.to_string()));
        let identity =
            Identity { name: "oidc:meter".into(), groups: [].into(), expires_s: 9, signed_by: None };
        let fleet = BYTES_MAX / bytes_of(&identity);
        (0..fleet + 10).for_each(|number| remembered.insert(id(number), identity.clone(), 0));
        assert!(fleet > 100_000 && (fleet / 2..fleet).contains(&remembered.tokens.len()));
        assert!(remembered.get(&id(fleet + 9), 8).is_some() && remembered.get(&id(fleet + 9), 9).is_none());
    }
}
