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
