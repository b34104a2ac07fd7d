//! What all jobs of one `fencepost cron` share.

use std::{collections::BTreeSet, rc::Rc};

use fencepost::{Efficiency, Locks};
use tokio::sync::{SetOnce, watch};
use tracing::Level;

use super::crontab::Crontab;
use crate::{arguments::Global, output::exit, running::supervisor::Launcher};

pub(super) struct Host<'a> {
    pub(super) global: &'a Global,
    pub(super) launcher: &'a Launcher<'a>,
    /// The path of the crontab, for the records of its ticks.
    pub(super) path: Option<String>,
    /// Set when the store is open.
    pub(super) locks: SetOnce<Locks<Efficiency>>,
    /// The last version of the file that this host has compared with the store.
    pub(super) compared: watch::Sender<Rc<Crontab>>,
    /// The jobs that this host has [refused](super::refusals) from their start.
    pub(super) refused: watch::Sender<BTreeSet<String>>,
    /// Set when the running jobs must end.
    pub(super) stop: SetOnce<()>,
    /// Set when the runs that another host would repeat must end. That is no later than `stop`.
    pub(super) hand_over: SetOnce<()>,
}

impl<'a> Host<'a> {
    pub(super) fn new(global: &'a Global, launcher: &'a Launcher<'a>, path: Option<String>) -> Self {
        Self {
            global,
            launcher,
            path,
            locks: SetOnce::new(),
            compared: watch::Sender::default(),
            refused: watch::Sender::default(),
            stop: SetOnce::new(),
            hand_over: SetOnce::new(),
        }
    }

    /// Ends all running jobs.
    pub(super) fn stop_all(&self) {
        // Either may be set already.
        let _ = self.stop.set(());
        let _ = self.hand_over.set(());
    }

    /// Prints a line about a job, unless the user has asked for silence.
    pub(super) fn log(&self, job: &str, level: Level, message: &str) {
        if !self.global.quiet {
            exit::log(level, Some(job), message);
        }
    }
}
