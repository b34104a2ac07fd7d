//! Other systems than Linux. Nothing proves the end of a process there, so its locks stay held for their TTL (O5).

use fencepost_core::store::BoxFuture;

pub(crate) fn end_of<Descriptor>(_process: Descriptor) -> Option<BoxFuture<'static, ()>> {
    None
}

pub(crate) mod claim_list {
    use std::sync::Arc;

    use fencepost_core::{claim::Claim, owner::Owner, process::Process};

    #[derive(Debug)]
    pub(crate) struct Writer;

    impl Writer {
        pub(crate) fn new() -> Self {
            Self
        }

        pub(crate) fn enter(&self, _claim: &Arc<Claim>) {}

        pub(crate) fn close(&self) {}
    }

    pub(crate) fn has_entry(_process: &Process, _owner: &Owner) -> bool {
        false
    }
}

pub(crate) mod descendants {
    use fencepost_core::process::Process;

    pub(crate) fn mark() -> u64 {
        u64::MAX
    }

    pub(crate) fn all_are_marked() -> bool {
        false
    }

    pub(crate) fn have_ended(_holder: &Process, _mark: u64) -> bool {
        false
    }
}
