//! Finds the edited lines of a crontab. Without `--name`, such a line is a new job, which takes the old one's place.
//!
//! # Design
//!
//! **Only a clear case counts.** A wrong guess would silence the alarm of a removed job, and could pause another one.
//! Since even a clear case can be wrong, the host announces each replacement and each inherited pause.
//!
//! **The store has the last version of each path.** A new container knows nothing of the file before it. Different
//! crontabs can have the same path, so a starting host believes only a version that resembles its file. If no line is
//! unchanged, the host must also have loaded that version itself.

use std::{collections::BTreeMap, path::Path};

use fencepost::{Efficiency, Error, LockName, Locks, cell::Edit, claim::Claimant};
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{crontab::Crontab, job, retired, subject::subject, unversioned::unversioned};

const READS_AT_ONCE: usize = 32;
/// Each new container has another name, so the store keeps only the latest hosts.
const MAX_HOSTS: usize = 64;

/// The last version of a path.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Stored {
    jobs: Version,
    /// The hosts that have loaded it, the latest first.
    hosts: Vec<String>,
}

/// The jobs of one version of a crontab, by their names.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Version(BTreeMap<String, Outline>);

/// What the store may know of a line. A command can have a password.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Outline {
    default_name: String,
    schedule: String,
    /// A hash of what the command runs. Older records lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    subject: Option<String>,
    /// A hash of the whole command without its versions. Older records lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unversioned: Option<String>,
}

/// Stores that the file has changed from `before`, or at a start from the stored version. Returns the old and the new
/// name of each edited line.
pub(super) async fn store(
    locks: &Locks<Efficiency>,
    file: &Path,
    before: Option<&Version>,
    crontab: &Crontab,
) -> Result<Vec<(String, String)>, Error> {
    let jobs = locks.jobs();
    let version = Version::of(crontab);
    let cell = locks.cell::<Stored>(retired::cell_name(file) + "/version")?;
    let stored = cell.read().await?.unwrap_or_default();
    let host = Claimant::here().host;
    let before = before.or_else(|| stored.precedes(&version, &host).then_some(&stored.jobs));
    let edits = before.map(|before| before.edits(&version)).unwrap_or_default();

    // A rollback brings a replaced job back.
    let unnamed = Vec::from_iter(crontab.entries.values().filter(|entry| entry.launch.name == entry.default_name));
    for entries in unnamed.chunks(READS_AT_ONCE) {
        let restore = async |name: &str, unix_ms| jobs.restore(&LockName::new(name)?, unix_ms).await;
        try_join_all(entries.iter().map(|entry| restore(&entry.default_name, entry.loaded_unix_ms))).await?;
    }

    for (old, new) in &edits {
        let entry = &crontab.entries[new];
        // The store must expect the new job before it stops expecting the old one.
        job::scheduled(locks, entry)?.outlook().await?;
        let old = LockName::new(old)?;
        jobs.replace(&old, &LockName::new(new)?, entry.loaded_unix_ms).await?;
        if jobs.make_room(&old).await? {
            // A full list had no room for the new job above, so register it again.
            job::scheduled(locks, entry)?.outlook().await?;
        }
    }

    // This comes last, so that the next host repeats the steps above if this one dies.
    if stored.jobs != version || !stored.hosts.contains(&host) {
        let _ = cell.update(|found| Edit::Write(Stored::after(found, &version, &host))).await?; // after conflicts, another host has written
    }
    Ok(edits)
}

impl Stored {
    fn after(earlier: Option<Self>, jobs: &Version, host: &str) -> Self {
        let others =
            earlier.filter(|earlier| earlier.jobs.has_lines_of(jobs)).into_iter().flat_map(|earlier| earlier.hosts);
        Self { jobs: jobs.clone(), hosts: [host.to_owned()].into_iter().chain(others).take(MAX_HOSTS).collect() }
    }

    /// Whether this is an earlier version of the file that `host` starts with.
    fn precedes(&self, next: &Version, host: &str) -> bool {
        let is_in_next = |line: &Outline| next.0.values().any(|other| other.default_name == line.default_name);
        let is_related = self.jobs.0.values().any(is_in_next) || self.hosts.iter().any(|known| known == host);
        is_related && self.jobs.resembles(next)
    }
}

impl Version {
    pub(super) fn of(crontab: &Crontab) -> Self {
        let outlines = crontab.entries.iter().map(|(name, entry)| {
            let schedule = Vec::from_iter(entry.schedule.expression().split_whitespace()).join(" ");
            let command = entry.launch.command.last().map_or("", String::as_str);
            let subject = Some(digest(&subject(command)));
            let unversioned = Some(digest(&unversioned(command)));
            (name.clone(), Outline { default_name: entry.default_name.clone(), schedule, subject, unversioned })
        });
        Self(outlines.collect())
    }

    /// Pairs each unnamed job that `next` lacks with a new job, if each is like the other and like no third one.
    fn edits(&self, next: &Self) -> Vec<(String, String)> {
        let removed = self.without(next);
        let added = next.without(self);
        let edit = |&(old, line): &(&String, &Outline)| {
            let (new, edited) = line.only_match(&added)?;
            let (back, _) = edited.only_match(&removed)?;
            (back == old && *old == line.default_name).then(|| (old.clone(), new.clone()))
        };
        removed.iter().filter_map(edit).collect()
    }

    /// Whether most jobs of the two versions are in both, edited or not.
    fn resembles(&self, next: &Self) -> bool {
        let in_both = self.0.len() - self.without(next).len() + self.edits(next).len();
        2 * in_both > (self.0.len() + next.0.len()) / 2
    }

    fn has_lines_of(&self, other: &Self) -> bool {
        let is_same = |(name, line): (&String, &Outline)| {
            other
                .0
                .get(name)
                .is_some_and(|its| (&its.default_name, &its.schedule) == (&line.default_name, &line.schedule))
        };
        self.0.len() == other.0.len() && self.0.iter().all(is_same)
    }

    fn without(&self, other: &Self) -> Vec<(&String, &Outline)> {
        self.0.iter().filter(|(name, _)| !other.0.contains_key(*name)).collect()
    }
}

impl Outline {
    /// The only job with this command, or else the only one with this schedule that runs the same thing, or another
    /// version of it.
    fn only_match<'a>(&self, jobs: &[(&'a String, &'a Self)]) -> Option<(&'a String, &'a Self)> {
        let only = |is_alike: &dyn Fn(&Self) -> bool| {
            let mut alike = jobs.iter().filter(|(_, line)| is_alike(line));
            alike.next().filter(|_| alike.next().is_none()).copied()
        };
        let is_related = |line: &Self| line.schedule == self.schedule && line.program() == self.program();
        only(&|line| line.default_name == self.default_name)
            .or_else(|| only(&|line| is_related(line) && line.runs_the_same_as(self)))
            .or_else(|| only(&|line| is_related(line) && line.is_a_version_of(self)))
    }

    fn runs_the_same_as(&self, other: &Self) -> bool {
        self.subject.is_some() && self.subject == other.subject
    }

    fn is_a_version_of(&self, other: &Self) -> bool {
        self.unversioned.is_some() && self.unversioned == other.unversioned
    }

    fn program(&self) -> Option<&str> {
        self.default_name.rsplit_once('-').map(|(program, _hash)| program)
    }
}

/// The hash is short, since a URL can contain a password and every client can read the store.
fn digest(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..2])
}

#[cfg(test)]
mod tests;
