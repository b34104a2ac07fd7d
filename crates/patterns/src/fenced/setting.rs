//! The text by which a transaction shows its leases to the triggers of strict tables.
//!
//! On MySQL, the clients set it themselves, since the routines `fencepost_advance` and `fencepost_add_fence` may be missing
//! beside older strict tables. Those routines build the same text.

/// What the transaction does to its rows.
#[derive(Clone, Copy, Debug)]
pub enum Mode {
    /// It gives them its fence, before the work.
    Advance,
    /// It does the work.
    Write,
}

/// Returns `:FENCE:MODE` and a line `LOCK<tab>FENCE` for each lease. The caller puts the transaction's id in front.
///
/// With several leases, the first `FENCE` is the word `several`, so that an older table, which would check only that
/// fence, rejects the write.
pub fn text(mode: Mode, leases: &[(String, i64)]) -> String {
    let head = if let [(_, fence)] = leases { fence.to_string() } else { "several".to_owned() };
    let mode = match mode {
        Mode::Advance => "advance",
        Mode::Write => "write",
    };
    leases.iter().fold(format!(":{head}:{mode}"), |text, (lock, fence)| format!("{text}\n{lock}\t{fence}"))
}
