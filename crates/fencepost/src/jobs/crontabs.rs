//! The crontabs that have a job without a `--name`. If two different ones have it, each gets only some of its ticks.
//!
//! # Design
//!
//! **Sharing raises an alarm, and stops nothing.** At its start, a new release of a crontab looks just like another
//! crontab. So two files whose paths differ at most in a release's folder get the time of a rollout. Rejected: refusing
//! the second file, which would fail such deployments; adding the directory to the name, which would rename the jobs.

use fencepost_core::{clock::wall_unix_ms, error::Error, name::LockName};
use serde::{Deserialize, Serialize};

use super::{Job, Jobs, loaded::ROLLOUT_MS};
use crate::cell::Edit;

const MAX_CRONTABS: usize = 8;

/// For `fencepost cron`: says that running hosts have the job in this crontab.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrontabNote {
    /// A hash of what makes this crontab differ from others.
    pub digest: String,
    /// The absolute path of the file.
    pub path: String,
    /// When the note expires, unless a host renews it.
    pub until_unix_ms: u64,
}

/// A note in the job's record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Noted {
    #[serde(flatten)]
    note: CrontabNote,
    /// The host that has renewed it last.
    host: String,
    since_unix_ms: u64,
    seen_unix_ms: u64,
}

impl Jobs {
    /// For `fencepost cron`: stores or renews the note. Returns a warning if another crontab has the job too.
    #[doc(hidden)]
    pub async fn note_crontab(&self, name: &LockName, note: &CrontabNote) -> Result<Option<String>, Error> {
        let now = wall_unix_ms(&*self.client.clock);
        let mut warning = None;
        let add = |job: Option<Job>| {
            let mut job = job.unwrap_or_else(|| Job::new(name));
            job.crontabs.retain(|known| now < known.note.until_unix_ms);
            let earlier = job.crontabs.extract_if(.., |known| known.note.digest == note.digest).last();
            let since_unix_ms = earlier.map_or(now, |earlier| earlier.since_unix_ms);
            let host = self.client.claimant.host.clone();
            job.crontabs.insert(0, Noted { note: note.clone(), host, since_unix_ms, seen_unix_ms: now });
            job.crontabs.truncate(MAX_CRONTABS);
            warning = job.shared_by_crontabs(now);
            Edit::Write(job)
        };
        self.record(name)?.update(add).await?.settled("the record of the job")?;
        Ok(warning)
    }

    /// For `fencepost cron`: this host no longer has that crontab. Others that still have it will note it again.
    #[doc(hidden)]
    pub async fn remove_crontab(&self, name: &LockName, digest: &str) -> Result<(), Error> {
        let remove = |job: Option<Job>| {
            let Some(mut job) = job else { return Edit::Leave };
            let removed = job.crontabs.extract_if(.., |known| known.note.digest == digest).count();
            if removed > 0 { Edit::Write(job) } else { Edit::Leave }
        };
        self.record(name)?.update(remove).await?.settled("the record of the job")
    }
}

impl Job {
    /// For `fencepost jobs`: whether a running host has this unnamed job in its crontab.
    #[doc(hidden)]
    pub fn is_in_a_crontab(&self, now_unix_ms: u64) -> bool {
        self.current_crontabs(now_unix_ms).next().is_some()
    }

    pub(super) fn shared_by_crontabs(&self, now_unix_ms: u64) -> Option<String> {
        self.current_crontabs(now_unix_ms).find_map(|one| {
            let other = self.current_crontabs(now_unix_ms).find(|other| one.competes_with(other))?;
            Some(format!(
                "the crontabs {} on {} and {} on {} differ in their directory, variables or other jobs, but share this \
                 job, so each tick runs for only one of them; write `# fencepost: --name NAME` above its line, with a \
                 different name in each file, or with the job's present name in both if they are meant to share it",
                one.note.path, one.host, other.note.path, other.host
            ))
        })
    }

    fn current_crontabs(&self, now_unix_ms: u64) -> impl Iterator<Item = &Noted> {
        self.crontabs.iter().filter(move |known| now_unix_ms < known.note.until_unix_ms)
    }
}

impl Noted {
    fn competes_with(&self, other: &Self) -> bool {
        let both_since = self.since_unix_ms.max(other.since_unix_ms);
        let both_seen = self.seen_unix_ms.min(other.seen_unix_ms);
        let may_be_rollout =
            self.path_without_release().eq(other.path_without_release()) && both_seen < both_since + ROLLOUT_MS;
        self.note.digest != other.note.digest && !may_be_rollout
    }

    /// The folder of a release has a number, a date or a hash in its name.
    fn path_without_release(&self) -> impl Iterator<Item = &str> {
        self.note.path.split('/').filter(|part| !part.contains(|c: char| c.is_ascii_digit()))
    }
}
