//! The slot of a key in Redis Cluster, which the Redis store and the patterns both need.

use crc::{CRC_16_XMODEM, Crc};

/// The number of slots in a cluster.
pub const SLOTS: usize = 16384;

/// Returns the slot of a key, which depends only on the hash tag if the key has one:
/// <https://redis.io/docs/latest/operate/oss_and_stack/reference/cluster-spec/#key-distribution-model>
pub fn slot(key: &str) -> u16 {
    static CRC: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);
    let tag = key.split_once('{').and_then(|(_, rest)| rest.split_once('}')).map(|(tag, _)| tag);
    let hashed = tag.filter(|tag| !tag.is_empty()).unwrap_or(key);
    CRC.checksum(hashed.as_bytes()) % SLOTS as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first number is the specification's check value, and the second the reply of `CLUSTER KEYSLOT`.
    #[test]
    fn a_key_has_the_slot_of_its_tag() {
        assert_eq!(["123456789", "foo", "shop:{foo}:queue"].map(slot), [0x31C3, 12182, 12182]);
        assert_eq!(["foo{{bar}}zap", "foo{bar}{zap}"].map(slot), ["{bar", "bar"].map(slot));
        assert_ne!(slot("{}foo"), slot("{}bar"), "an empty tag doesn't count");
    }
}
