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

use super::{crontab::Crontab, job, retired, subject};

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
    /// A hash of what the command runs. Hosts of 0.1.6 leave it out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    subject: Option<String>,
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
        jobs.replace(&LockName::new(old)?, &LockName::new(new)?, entry.loaded_unix_ms).await?;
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
            let subject = entry.launch.command.last().map(|command| subject::digest(command));
            (name.clone(), Outline { default_name: entry.default_name.clone(), schedule, subject })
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
    /// The only job with this command, or else the only one with this schedule that runs the same thing.
    fn only_match<'a>(&self, jobs: &[(&'a String, &'a Self)]) -> Option<(&'a String, &'a Self)> {
        let only = |is_alike: &dyn Fn(&Self) -> bool| {
            let mut alike = jobs.iter().filter(|(_, line)| is_alike(line));
            alike.next().filter(|_| alike.next().is_none()).copied()
        };
        only(&|line| line.default_name == self.default_name)
            .or_else(|| only(&|line| line.schedule == self.schedule && line.runs_the_same_as(self)))
    }

    fn runs_the_same_as(&self, other: &Self) -> bool {
        let subjects = self.subject.as_ref().zip(other.subject.as_ref());
        self.program() == other.program() && subjects.is_none_or(|(own, others)| own == others)
    }

    fn program(&self) -> Option<&str> {
        self.default_name.rsplit_once('-').map(|(program, _hash)| program)
    }
}

#[cfg(test)]
mod tests {
    use fencepost::{
        clock::wall_unix_ms,
        scheduler::{Scheduled, TickOutcome},
    };

    use super::*;
    use crate::commands::cron::options::Options;

    /// `;` parts the lines, and `=` begins the name of the next one.
    fn crontab(lines: &str) -> Crontab {
        let text = lines.replace(';', "\n").replace('=', "# fencepost: --name ");
        Crontab::load(Path::new("crontab"), text.as_bytes(), &Options { seconds: true, ..Options::default() }).unwrap()
    }

    /// Loads a file with one line, and returns its job. The host has read the file so many minutes ago.
    async fn load(locks: &Locks<Efficiency>, line: &str, minutes_ago: u64) -> (String, Scheduled<Efficiency>) {
        let mut crontab = crontab(line);
        let entry = crontab.entries.values_mut().next().unwrap();
        entry.loaded_unix_ms = wall_unix_ms(&**locks.clock()) - minutes_ago * 60_000;
        let loaded = (entry.launch.name.clone(), job::scheduled(locks, entry).unwrap());
        store(locks, Path::new("crontab"), None, &crontab).await.unwrap();
        loaded.1.outlook().await.unwrap();
        loaded
    }

    async fn runs(job: &Scheduled<Efficiency>) -> bool {
        matches!(job.run(async |_, _| Ok::<_, Error>(())).await.unwrap(), TickOutcome::Succeeded(()))
    }

    #[tokio::test]
    async fn a_replaced_job_counts_again_if_it_still_runs_after_an_hour() {
        for (minutes_ago, is_expected) in [(50, false), (70, true)] {
            let locks = Locks::open(&format!("memory:replaced-{minutes_ago}")).await.unwrap().for_efficiency();
            let (name, old) = load(&locks, "* * * * * * php artisan a", 100).await;
            load(&locks, "* * * * * * php artisan b", minutes_ago).await;
            assert!(runs(&old).await);

            let job = locks.jobs().get(&name).await.unwrap();
            assert_eq!(job.health(wall_unix_ms(&**locks.clock())).next_due_unix_ms.is_some(), is_expected);
        }
    }

    #[tokio::test]
    async fn a_rollback_does_not_repeat_the_tick_of_the_edited_line() {
        let locks = Locks::open("memory:rollback").await.unwrap().for_efficiency();
        load(&locks, "@yearly php artisan a", 2_000_000).await;
        assert!(runs(&load(&locks, "@yearly php artisan b", 1_000_000).await.1).await);
        assert!(!runs(&load(&locks, "@yearly php artisan a", 0).await.1).await);
    }

    #[test]
    fn a_similar_line_alone_does_not_relate_the_files_of_two_hosts() {
        let version = |lines| Version::of(&crontab(lines));
        let backup = version("@daily php artisan backup");
        let stored = Stored::after(Some(Stored::after(None, &backup, "a")), &backup, "b");
        assert_eq!(
            ["a", "b", "c"].map(|host| stored.precedes(&version("@daily php artisan mails"), host)),
            [true, true, false]
        );

        let stored = Stored::after(None, &version("@daily php artisan backup; @hourly sync"), "a");
        assert!(stored.precedes(&version("@daily php artisan mails; @hourly sync"), "c"));
    }

    #[test]
    fn a_version_that_0_1_6_has_stored_keeps_its_hosts_and_its_edits() {
        let version = |lines| Version::of(&crontab(lines));
        let unchanged = version("@daily sh cleanup 30");
        let name = unchanged.0.keys().next().unwrap();
        let stored = serde_json::json!({"jobs": {name: {"default_name": name, "schedule": "@daily"}}, "hosts": ["a"]});
        let stored: Stored = serde_json::from_value(stored).unwrap();

        assert_eq!(stored.jobs.edits(&version("@daily sh cleanup 60")).len(), 1);
        assert_eq!(Stored::after(Some(stored), &unchanged, "b").hosts, ["b", "a"]);
    }

    #[test]
    fn only_a_clear_successor_replaces_a_line() {
        let version = |lines| Version::of(&crontab(lines));
        for (before, after, edits) in [
            ("0 3 * * * php artisan a", "0  3 * * * cd /srv && /bin/php artisan b", 1),
            ("@daily php artisan a; @daily php artisan b", "@daily php artisan b; @daily php artisan c", 1),
            ("@daily php artisan a; @hourly php artisan b", "@daily php artisan c; @hourly php artisan d", 2),
            ("@daily php artisan a; @daily php artisan b", "=a; @daily php artisan a; =b; @hourly php artisan b", 2),
            ("@daily php artisan a; @daily php artisan b", "=a; @daily php artisan a", 1),
            ("@daily php artisan a; @daily php artisan b", "@daily php artisan b", 0),
            ("@daily php artisan a; @daily php artisan b", "@daily php artisan c", 0),
            ("@daily php artisan a", "@daily php artisan b; @daily php artisan c", 0),
            ("@daily php artisan a", "@hourly php artisan b", 0),
            ("@daily php artisan a", "@daily perl a", 0),
            ("@daily sh cleanup", "@daily sh invoices", 0),
            ("@daily sh cleanup 30; @daily sh mails a", "@daily sh cleanup 60; @daily sh mails b", 2),
            ("=php-20270101; @daily php artisan a", "@daily php artisan b", 0),
        ] {
            assert_eq!(version(before).edits(&version(after)).len(), edits, "{before} -> {after}");
        }
    }
}
