//! The statements that each turn needs: take or join, confirm, and release, hand over or leave.
//!
//! # Design
//!
//! **None has the row's version as its condition,** so the clients of a hot lock never conflict and try again. Each
//! does what the rules of the [record](fencepost_core::record) do in the common case, and changes nothing otherwise.

use std::sync::LazyLock;

use fencepost_core::{
    claim::{Claim, Holding, Mode},
    fence::clock::{TAG_BITS, TAGS, TICK_US, Tag},
    name::{LockName, Namespace},
    record::{CONFIRM_WITHIN, Format, MAX_CLAIMS, PLACE_LASTS},
};

use crate::{
    prepared::{ACQUIRE_SIGNAL, RELEASE_SIGNAL, Template},
    receipt::{self, UNLESS_LATE, Window},
    signal_lock::{Signal, SignalLock},
    statements::{NOW, OTHERS, QUEUE_START, extend, has_known_format, hex_json},
};

pub(crate) const ROW: &str = "namespace = :namespace AND name = :name";
const TICKS: Window<&str> = Window { start: ":start" };
/// A queue of fewer bytes has room for another waiter, since each needs more than 50.
const SHORT_QUEUE: usize = 50 * MAX_CLAIMS;
/// The first waiter ends within so many bytes of the column `others`, unless its labels are unusually long.
const FRONT_BYTES: usize = 4096;

/// Takes a lock for which nobody waits and which nobody holds any more, or that nobody has locked before. The receipt
/// carries the tick of the [fence](fencepost_core::fence::clock).
///
/// If the claim holds the lock already, the statement extends that grant and returns its fence. So a client that sends
/// it again after a lost reply needs no other statement to learn the outcome. A late copy does not shorten the lease
/// (T1).
///
/// The server assigns the columns in this order, and each condition sees the new values of those before it. The first
/// assignment marks a free lock by a negative `ttl`, and the last one removes the mark: repeating the whole condition
/// for each column would cost the server more than the write. A fence without a next one is out of range, an error.
pub(crate) fn take(namespace: &Namespace, claim: &Claim, hex_claimant: &str, ticks: Window) -> Template {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let now_ms = format!("{NOW} DIV 1000");
        let tick = format!("{NOW} DIV {TICK_US}");
        // The claimant names the session, and a grant of an earlier session does not count.
        let is_ours = format!("ttl < 0 OR owner = :owner AND claimant = :claimant AND expires_at > {now_ms}");
        let first_version = TICKS.applied(NOW, &tick);
        let next_version = TICKS.applied_if(&is_ours, &own_tick());

        format!(
            "INSERT INTO fencepost_locks \
             (namespace, name, version, served, fence, owner, ttl, since, expires_at, claimant) \
             VALUES (:namespace, :name, {first_version}, {NOW} + {ACQUIRE_SIGNAL}, ({tick} << {TAG_BITS}) | :tag, \
             :owner, :ttl, {now_ms}, since + :ttl, :claimant) ON DUPLICATE KEY UPDATE \
             ttl = IF(others IS NULL AND (owner IS NULL OR expires_at <= {now_ms}), -1, ABS(ttl)), \
             served = IF(ttl < 0, served, served + {RELEASE_SIGNAL}), \
             fence = IF(ttl < 0, (GREATEST((fence >> {TAG_BITS}) + 1, {tick}) << {TAG_BITS}) | :tag, fence), \
             since = IF(ttl < 0, {now_ms}, since), \
             claimant = IF(ttl < 0, :claimant, claimant), \
             owner = IF(ttl < 0, :owner, owner), \
             version = {next_version}, \
             expires_at = IF({is_ours}, GREATEST({now_ms} + :ttl, IF(ttl < 0, 0, expires_at)), expires_at), \
             ttl = IF(ttl < 0, :ttl, ttl)"
        )
    });

    for_grant(&TEXT, namespace, claim, ticks)
        .hex(":claimant", hex_claimant.to_owned())
        .signal(Signal::Acquire(SignalLock::of(&claim.holding)))
}

/// Appends a claim to a queue that has room, unless the row has its owner token already. The lock must have an
/// exclusive holder or a waiter, and be of the claim's kind.
pub(crate) fn join(namespace: &Namespace, claim: &Claim, hex_claimant: &str) -> Template {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let now_ms = format!("{NOW} DIV 1000");
        let lasts = format!("{now_ms} + {}", PLACE_LASTS.as_millis());
        let queue = format!(
            "CONCAT('{{\"waiters\":[{{\"owner\":\"', :token, '\",\"mode\":', :mode, ',\"ttl\":', :ttl, \
             ',\"since\":', {now_ms}, ',\"lasts\":', {lasts}, ',\"claimant\":', :claimant, '}}]}}')"
        );
        let count = |part| format!("JSON_LENGTH({OTHERS}, '$.{part}')");
        let has_room = format!(
            "LENGTH(others) < {SHORT_QUEUE} OR {} + IF(owner IS NULL, {}, 1) < {MAX_CLAIMS}",
            count("waiters"),
            count("holders"),
        );
        let limit = format!("COALESCE(CAST(JSON_EXTRACT({OTHERS}, '$.limit') AS SIGNED), 0)");

        format!(
            "UPDATE fencepost_locks SET version = {}, served = served + {ACQUIRE_SIGNAL}, \
             others = JSON_MERGE_PRESERVE(COALESCE({OTHERS}, '{{\"v\":{}}}'), CONVERT({queue} USING utf8mb4)) \
             WHERE {ROW} AND {UNLESS_LATE} \
             AND IF(owner IS NULL, {QUEUE_START} > 0, :limit = 0 AND owner <> :owner AND expires_at > {now_ms}) \
             AND (others IS NULL OR IF(LOCATE(:token, others) = 0 AND JSON_VALID({OTHERS}), \
             {} AND ({has_room}) AND (owner IS NOT NULL OR {limit} = :limit), 0))",
            receipt::applied("version + 1"),
            Format::VERSION,
            has_known_format(),
        )
    });

    let mode = claim.holding.wants()[0].mode;
    for_owner(&TEXT, namespace, &claim.holding)
        .bytes(":token", claim.owner().to_string())
        .hex(":mode", hex_json(&mode))
        .number(":limit", if let Mode::Permits { of, .. } = mode { of.into() } else { 0 })
        .number(":ttl", claim.ttl.millis())
        .hex(":claimant", hex_claimant.to_owned())
}

/// Removes a waiter that is behind an exclusive holder or another waiter, so that no other one gets the lock.
pub(crate) fn leave(namespace: &Namespace, holding: &Holding) -> Template {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let found = format!("JSON_UNQUOTE({})", path_of_waiter());
        format!(
            "UPDATE fencepost_locks SET version = {}, served = served + 1 + {RELEASE_SIGNAL}, \
             others = IF(JSON_CONTAINS_PATH({OTHERS}, 'one', '$.waiters[1]'), \
             JSON_REMOVE({OTHERS}, REPLACE({found}, '.owner', '')), NULL) \
             WHERE {ROW} AND {UNLESS_LATE} AND (owner IS NULL OR owner <> :owner AND expires_at > {NOW} DIV 1000) \
             AND IF(LOCATE(:token, others) > 0 AND JSON_VALID({OTHERS}), \
             {found} <> IF(owner IS NULL, '$.waiters[0].owner', '') AND {}, 0)",
            receipt::applied("version + 1"),
            has_known_format(),
        )
    });
    for_owner(&TEXT, namespace, holding)
        .bytes(":token", holding.owner.to_string())
        .signal(Signal::Release(SignalLock::of(holding)))
}

/// In a template: the JSON path of the owner token `:token` in the queue, or null.
pub(crate) fn path_of_waiter() -> String {
    format!("JSON_SEARCH({OTHERS}, 'one', CONVERT(:token USING utf8mb4), NULL, '$.waiters[*].owner')")
}

/// Confirms a lock that was offered to a waiter in its current session. The receipt carries the tick of its fence.
pub(crate) fn confirm(namespace: &Namespace, claim: &Claim, ticks: Window) -> Template {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        format!(
            "UPDATE fencepost_locks SET version = {}, {} WHERE {ROW} AND owner = :owner AND ttl = :ttl \
             AND expires_at > {NOW} DIV 1000 AND LOCATE(:session, claimant) > 0",
            TICKS.applied("version + 1", &own_tick()),
            extend(),
        )
    });
    // A lease has no session, and each claimant contains the empty string.
    let session = claim.claimant.session();
    for_grant(&TEXT, namespace, claim, ticks).bytes(":session", session.unwrap_or_default())
}

/// Releases a lock for which nobody waits.
pub(crate) fn release(namespace: &Namespace, holding: &Holding) -> Template {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        format!(
            "UPDATE fencepost_locks SET version = {}, served = served + {RELEASE_SIGNAL}, owner = NULL \
             WHERE {ROW} AND owner = :owner AND others IS NULL AND expires_at > {NOW} DIV 1000",
            receipt::applied("version + 1"),
        )
    });
    for_owner(&TEXT, namespace, holding).signal(Signal::Release(SignalLock::of(holding)))
}

/// Releases a lock and offers it to the first waiter, if that one wants it alone and its client is alive.
pub(crate) fn hand_over(namespace: &Namespace, holding: &Holding) -> Template {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        hand_over_to(&FirstWaiter {
            json: format!("JSON_EXTRACT({OTHERS}, '$.waiters[0]')"),
            field: &|field| format!("JSON_EXTRACT({OTHERS}, '$.waiters[0].{field}')"),
            others_without: format!(
                "IF(JSON_CONTAINS_PATH({OTHERS}, 'one', '$.waiters[1]'), JSON_REMOVE({OTHERS}, '$.waiters[0]'), NULL)"
            ),
            has_known_format: has_known_format(),
        })
    });
    for_owner(&TEXT, namespace, holding).signal(Signal::Release(SignalLock::of(holding)))
}

/// As [`hand_over`], whose functions for JSON parse the whole queue six times. This one cuts the first waiter out by
/// its bytes, and changes nothing unless it finds a second one nearby.
///
/// A waiter begins with the field `owner`, or with `ttl` once MySQL has sorted the fields. No label has those bytes,
/// since JSON escapes its quotes.
pub(crate) fn hand_over_in_long_queue(namespace: &Namespace, holding: &Holding) -> Template {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let front = format!("LEFT(others, {FRONT_BYTES})");
        let start = format!("LOCATE('{{', {front}, LOCATE('\"waiters\":', {front}))");
        let next_with = |field| format!("NULLIF(LOCATE('{{\"{field}\":', {front}, {start} + 1), 0)");
        let next = format!("COALESCE({}, {})", next_with("owner"), next_with("ttl"));
        let with_comma = format!("CONVERT(SUBSTRING({front}, {start}, {next} - {start}) USING utf8mb4)");
        let json = format!("TRIM(TRAILING ',' FROM TRIM({with_comma}))");
        hand_over_to(&FirstWaiter {
            field: &|field| format!("IF(JSON_VALID({json}), JSON_EXTRACT({json}, '$.{field}'), NULL)"),
            json: json.clone(),
            others_without: format!("CONCAT(LEFT(others, {start} - 1), SUBSTRING(others, {next}))"),
            // The server's functions for JSON put a space before the version.
            has_known_format: format!("LEFT(REPLACE(LEFT(others, 8), ' ', ''), 7) = '{{\"v\":{},'", Format::VERSION),
        })
    });
    for_owner(&TEXT, namespace, holding).signal(Signal::Release(SignalLock::of(holding)))
}

/// The expressions by which a hand-over gets at the first waiter in the column `others`.
struct FirstWaiter<'a> {
    json: String,
    field: &'a dyn Fn(&str) -> String,
    /// The column without that waiter.
    others_without: String,
    has_known_format: String,
}

fn hand_over_to(first: &FirstWaiter<'_>) -> String {
    let FirstWaiter { json, field, others_without, has_known_format } = first;
    let queued = |name| format!("JSON_UNQUOTE({})", field(name));
    // Each function parses its whole document. So `claimant` holds a copy of the first waiter for a moment.
    let copied = |field: &str| format!("JSON_EXTRACT(CONVERT(claimant USING utf8mb4), '$.{field}')");
    let now_ms = format!("{NOW} DIV 1000");

    format!(
        "UPDATE fencepost_locks SET version = {}, served = served + 1 + {RELEASE_SIGNAL}, claimant = {json}, \
         owner = UNHEX(JSON_UNQUOTE({})), ttl = JSON_UNQUOTE({}), claimant = {}, \
         fence = (GREATEST((fence >> {TAG_BITS}) + 1, {NOW} DIV {TICK_US}) << {TAG_BITS}) \
         | (CAST(CONV(RIGHT(HEX(owner), 16), 16, 10) AS UNSIGNED) % {TAGS}), \
         since = {now_ms}, expires_at = since + LEAST(ttl, {}), others = {others_without} \
         WHERE {ROW} AND owner = :owner AND expires_at > {now_ms} AND {} = 'exclusive' AND {} > {now_ms} \
         AND {has_known_format}",
        receipt::applied("version + 1"),
        copied("owner"),
        copied("ttl"),
        copied("claimant"),
        CONFIRM_WITHIN.as_millis(),
        queued("mode"),
        queued("lasts"),
    )
}

/// Only acquires or releases a signal lock. With `DO`, MariaDB would skip the call.
pub(crate) fn signal(signal: Signal) -> Template {
    static ACQUIRE: LazyLock<String> = LazyLock::new(|| format!("SELECT {ACQUIRE_SIGNAL}"));
    static RELEASE: LazyLock<String> = LazyLock::new(|| format!("SELECT {RELEASE_SIGNAL}"));
    Template::new(if matches!(signal, Signal::Acquire(_)) { &ACQUIRE } else { &RELEASE }).signal(signal)
}

/// The tick of the row's fence, or zero if the claim's tag would not complete it to that fence.
fn own_tick() -> String {
    format!("IF(fence % {} = :tag, fence >> {TAG_BITS}, 0)", 1 << TAG_BITS)
}

fn for_grant(text: &'static str, namespace: &Namespace, claim: &Claim, ticks: Window) -> Template {
    for_owner(text, namespace, &claim.holding)
        .number(":ttl", claim.ttl.millis())
        .number(":tag", Tag::of(claim.owner()).get())
        .number(TICKS.start, ticks.start)
}

fn for_owner(text: &'static str, namespace: &Namespace, holding: &Holding) -> Template {
    for_row(text, namespace, holding.name()).bytes(":owner", holding.owner.as_bytes())
}

pub(crate) fn for_row(text: &'static str, namespace: &Namespace, name: &LockName) -> Template {
    Template::new(text).bytes(":namespace", namespace.as_str()).bytes(":name", name.as_str())
}
