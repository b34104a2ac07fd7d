//! What each way to run Redis supports and guarantees, with and without `?fence=clock`.

use fencepost_core::capabilities::{Capabilities, Class, FenceSource, FreedOnDeath, Order};

use crate::failure::STORE;

/// The condition under which locks with clock fences are safe for correctness.
pub(crate) const SCOPE: &str = "if the resource checks fences; a wrong clock costs waiting, not safety";

/// Returns what a single Redis server supports and guarantees, without connecting to it.
pub fn capabilities() -> Capabilities {
    Capabilities {
        class: Class::Efficiency,
        fence: FenceSource::None(
            "its replication is asynchronous, so a failover or a restart could set a counter back; to take fences from \
             the server's clock instead, add `?fence=clock` to the URL",
        ),
        expires: true,
        freed_on_death: FreedOnDeath::AfterTtl,
        wakes_by: "message from the release, TTL as backstop; polls where messages are forbidden",
        order: Order::FirstCome("except past a waiter who cannot be reached, and after a manual deletion"),
        shared: true,
        permits: true,
        several: true,
        cells: true,
        reads_at_once: 250,
        ..Capabilities::new(STORE, "redis://HOST:PORT")
    }
}

/// Like [`capabilities`], but for a master behind sentinels.
pub fn sentinel_capabilities() -> Capabilities {
    Capabilities { url: "redis+sentinel://SENTINEL,SENTINEL,SENTINEL/SERVICE", ..capabilities() }
}

/// Like [`capabilities`], but for a cluster.
pub fn cluster_capabilities() -> Capabilities {
    // Names have slots of their own, and one script has one slot.
    Capabilities { url: "redis+cluster://NODE,NODE", several: false, ..capabilities() }
}

/// Like [`capabilities`], but with `?fence=clock`.
pub fn fenced_capabilities() -> Capabilities {
    fenced(capabilities(), "redis://HOST:PORT?fence=clock")
}

/// Like [`sentinel_capabilities`], but with `?fence=clock`.
pub fn fenced_sentinel_capabilities() -> Capabilities {
    fenced(sentinel_capabilities(), "redis+sentinel://SENTINEL,SENTINEL,SENTINEL/SERVICE?fence=clock")
}

/// Like [`cluster_capabilities`], but with `?fence=clock`.
pub fn fenced_cluster_capabilities() -> Capabilities {
    fenced(cluster_capabilities(), "redis+cluster://NODE,NODE?fence=clock")
}

fn fenced(plain: Capabilities, url: &'static str) -> Capabilities {
    Capabilities {
        url,
        class: Class::Correctness,
        scope: SCOPE,
        fence: FenceSource::Issued("the server's clock"),
        several: false,
        ..plain
    }
}
