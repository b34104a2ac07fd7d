//! What store clients share to send requests and to keep track of their waiters.

pub mod answer_limit;
pub mod batcher;
pub mod batches;
pub mod claim_path;
pub mod cleanup;
pub mod demand;
pub mod exchange;
pub mod hot_locks;
pub mod known_queue;
pub mod outage_timer;
pub mod particulars;
pub mod per_lock;
pub mod presence;
pub mod slots;
pub mod update;
pub mod wake_ups;
pub mod window;
