//! For the Python package, which sends these scripts and statements through the user's own connection.

pub use crate::rate::shared_keys::{SharedKey, after_clamping, before_request};
use crate::rate::{Decision, Rate, postgres::Rates};

pub const FENCED_CALL: &str = include_str!("scripts/fenced_call.lua");
pub const RATE: &str = include_str!("scripts/rate.lua");

/// The key with the newest fence of `key`.
pub fn fence_key(key: &str) -> redis::RedisResult<String> {
    crate::keys::beside(key, "fence")
}

/// Microseconds between two requests, and of a whole burst.
pub fn micros(rate: Rate) -> (i64, i64) {
    (rate.interval_micros(), rate.burst_micros())
}

/// Translates a reply of [`RATE`].
pub fn decide(rate: Rate, through: bool, micros: i64) -> Decision {
    rate.decide(through, micros)
}

/// The warning about a stored time beyond the burst, unless this process has had it.
pub fn clamping_warning(rate: Rate) -> Option<String> {
    rate.clamping_warning()
}

/// The statements that create the table, count a request, and find out how long a denied one must wait.
pub fn rate_statements(table: &str) -> [String; 3] {
    let rates = Rates::of(table);
    [rates.script(), rates.count_request, rates.read_backlog]
}

/// The statement that removes some expired keys. The caller must not be in a transaction.
pub fn rate_cleanup(table: &str) -> String {
    crate::rate::postgres::cleanup(&Rates::of(table).table, "true")
}
