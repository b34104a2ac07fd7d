//! The programs of each release compile, and the quick tests among them pass. README.md says what they are.

use std::sync::Arc;

use fencepost::{Acquired, Attempt, Correctness, Lease, Locks, clock::ManualClock};

mod laboratory;
mod paths;
mod service;
mod uses;

use a32f471c::client::faults;
use release_0_1_3::service::world;

mod a32f471c {
    pub(crate) mod client {
        mod elections;
        pub(crate) mod faults;
        mod labels;
    }
    pub(crate) mod service {
        pub(crate) mod world;
    }
}

#[path = "243f52de"]
mod release_0_1_2 {
    mod client {
        mod endings;
        mod jobs;
    }
    /// They are compiled, and not run.
    mod examples {
        mod guarded_etcd;
        mod guarded_zookeeper;
        mod late;
        mod single_writer;
    }
}

#[path = "9373bad5"]
mod release_0_1_3 {
    mod client {
        mod calendar;
        mod schedules;
    }
    /// It is compiled, and not run.
    mod examples {
        mod refund;
    }
    pub(crate) mod service {
        mod cancelling;
        mod ticks;
        pub(crate) mod world;
    }
}

#[path = "2c66d68c/examples.rs"]
mod release_0_1_4;

#[path = "634b0008/examples.rs"]
mod release_0_1_5;

#[path = "0ad713e1/examples.rs"]
mod release_0_1_6;

/// Tests of the client.
#[path = "crates/fencepost/tests/client"]
mod client {
    pub(crate) mod barriers;
    pub(crate) mod blocking;
    pub(crate) mod cleaning;
    pub(crate) mod fenced_by;
    pub(crate) mod guards;
    pub(crate) mod members;
    pub(crate) mod observed;
    pub(crate) mod outages;
    pub(crate) mod reentrant;
    pub(crate) mod renewal;
    pub(crate) mod several;
}

/// Examples: they are compiled, and not run.
#[path = "crates"]
mod examples {
    #[path = "local/examples/bare.rs"]
    mod bare;
    #[path = "etcd/examples/guarded_etcd.rs"]
    mod guarded_etcd;
    #[path = "zookeeper/examples/guarded_zookeeper.rs"]
    mod guarded_zookeeper;
    #[path = "patterns/examples/late.rs"]
    mod late;
    #[path = "history/examples/million.rs"]
    mod million;
    #[path = "patterns/examples/orders.rs"]
    mod orders;
    #[path = "patterns/examples/resources.rs"]
    mod resources;
    #[path = "patterns/examples/shop.rs"]
    mod shop;
    #[path = "patterns/examples/single_writer.rs"]
    mod single_writer;
    #[path = "servers/examples/with.rs"]
    mod with;
    #[path = "fencepost/examples/workers.rs"]
    mod workers;
}

// What `main.rs` of the client's tests has for the others.

async fn open(name: &str) -> Locks<Correctness> {
    Locks::open(&format!("memory:{name}")).await.unwrap().fenced().unwrap()
}

async fn open_on(name: &str, clock: &ManualClock) -> Locks<Correctness> {
    let url = format!("memory:{name}");
    Locks::builder(&url).clock(Arc::new(clock.clone())).open().await.unwrap().fenced().unwrap()
}

fn held(attempt: Attempt<Lease<Correctness>>) -> Lease<Correctness> {
    let Acquired(lease) = attempt else { panic!("the lock is free, yet it was {attempt:?}") };
    lease
}
