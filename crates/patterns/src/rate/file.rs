//! Rate limits for the processes of one host, which need no server. Each key is a small file in a directory.

use std::{
    fs::{self, File},
    io::{self, Read, Seek, Write},
    path::{Path, PathBuf},
};

use fencepost_core::{
    cleanup::{STEP, names_from},
    clock::{BootClock, Clock},
};

use super::{
    Decision, Rate, is_cleanup_due,
    shared_keys::{self, SharedKey},
};
use crate::{file_lock, os};

/// The file that says where the cleanup continues. No key has a file with a dot.
const POSITION: &str = ".cleanup";

/// A directory of rate limits, with one file per key. See [`Rate`] for an example.
///
/// Calls block only briefly, because they lock, read and write one file without waiting for the disk. Occasionally a
/// call also removes the files of expired keys.
#[derive(Clone, Debug)]
pub struct Rates {
    directory: PathBuf,
    cleans_up: bool,
}

impl Rates {
    /// Opens the rate limits in `directory`, which is created if necessary.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub fn open(directory: impl Into<PathBuf>) -> io::Result<Self> {
        let directory = directory.into();
        std::fs::create_dir_all(&directory)?;
        Ok(Self { directory, cleans_up: true })
    }

    /// Turns off the automatic removal of expired keys.
    #[must_use]
    pub fn without_cleanup(self) -> Self {
        Self { cleans_up: false, ..self }
    }

    /// Asks whether `count` requests for `key` are allowed now, and if so counts them all.
    ///
    /// A key can have up to 200 bytes once it is encoded as a file name.
    ///
    /// # Errors
    /// Fails with [`io::ErrorKind::InvalidInput`] if the key is empty or too long or this process keeps using it with
    /// two rates, with [`io::ErrorKind::TimedOut`] if another process is stuck in the middle of a call, or with
    /// [`io::ErrorKind::InvalidData`] if the key's file was not written by a rate limit. Other I/O errors are passed
    /// on. After any error, nothing was counted.
    pub fn ask(&self, key: &str, rate: Rate, count: u32) -> io::Result<Decision> {
        let path = self.directory.join(file_lock::file_name(key)?);
        if let Some(denied) = rate.deny_above_burst(count) {
            return Ok(denied);
        }
        shared_keys::before_request(&path, rate).map_err(refusal)?;
        let boot = BootClock.boot_id()?;
        let decision = step(&path, rate, count, &boot)?;
        let had_whole_burst = decision == Decision::Through { left: rate.burst - count };
        if self.cleans_up && had_whole_burst && is_cleanup_due() {
            let _ = clean_up(&self.directory, &boot); // the request is counted in any case
        }
        Ok(decision)
    }
}

/// Examines the next files, and removes those of expired keys. A small directory needs no position.
fn clean_up(directory: &Path, boot: &str) -> io::Result<()> {
    let path = directory.join(POSITION);
    let position = fs::read_to_string(&path).ok().and_then(|text| text.parse().ok()).unwrap_or(0);
    let (names, next) = names_from(directory, position, STEP)?;
    for name in names.iter().filter(|name| !name.as_encoded_bytes().contains(&b'.')) {
        let _ = remove_if_expired(&directory.join(name), boot); // it may be another user's
    }
    if next == position {
        Ok(())
    } else {
        file_lock::open_or_create(&path)?.write_all(format!("{next:020}").as_bytes())
    }
}

/// A file that is in use, or has another content than a key's, stays.
fn remove_if_expired(path: &Path, boot: &str) -> io::Result<()> {
    if !fs::symlink_metadata(path).is_ok_and(|found| found.is_file() && found.len() < 100) {
        return Ok(());
    }
    let file = File::open(path)?;
    if !file_lock::try_lock(&file)? {
        return Ok(());
    }
    let text = io::read_to_string(&file)?;
    let Some((of, due)) = parse(&text) else { return Ok(()) };
    let found = file.metadata()?;
    let now = BootClock.of_host().as_nanos() / 1000;
    let age = BootClock.wall().duration_since(found.modified()?).unwrap_or_default();
    let is_from_earlier_boot = of != boot && age.as_micros() > now.into();
    // If another cleanup has removed this file, the path can have a new one.
    if (due < now || is_from_earlier_boot) && !os::is_removed(&found) { fs::remove_file(path) } else { Ok(()) }
}

/// The boot id and the time in a key's file.
fn parse(text: &str) -> Option<(&str, u64)> {
    let (boot, due) = text.trim_end().split_once(' ').filter(|(_, due)| due.len() == 20)?;
    Some((boot, due.parse().ok()?))
}

fn step(path: &Path, rate: Rate, count: u32, boot: &str) -> io::Result<Decision> {
    let (mut file, found) = loop {
        let file = file_lock::open_or_create(path)?;
        file_lock::wait_for(&file)?;
        let found = file.metadata()?;
        // A cleanup may have removed the file while this call waited for it.
        if !os::is_removed(&found) {
            break (file, found);
        }
    };
    let mut text = String::new();
    file.read_to_string(&mut text)?;
    let stored = parse(&text);
    // A new file is empty, and a power failure can leave zeros.
    if stored.is_none() && text.trim().bytes().any(|byte| byte != 0) {
        let message = "the key's file has a content that no rate limit has written, so nothing was changed; \
                       give the rate limits a directory of their own";
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }

    let now = (BootClock.of_host().as_nanos() / 1000) as i64; // 292,000 years
    // A restart resets the limit. Another boot id need not mean a restart: systemd-nspawn, LXC and
    // Proxmox give each container its own. The file's age and its stored time then decide.
    let age = BootClock.wall().duration_since(found.modified()?).unwrap_or_default();
    let is_from_this_boot = |due| age.as_micros() <= now as u128 && due <= now + rate.burst_micros();
    let remembered = stored.and_then(|(of, due)| {
        let due = i64::try_from(due).ok()?;
        (of == boot || is_from_this_boot(due)).then_some(due)
    });
    // The burst may have been larger when the file was written.
    let due: i64 = remembered.unwrap_or(0).clamp(now, now + rate.burst_micros());
    let after = due + rate.interval_micros() * i64::from(count);
    let left = rate.burst_micros() - (after - now);
    let through = left >= 0;
    let is_clamped = remembered > Some(due);
    if through || is_clamped {
        // In one write, of one length: a process that is killed leaves the old text or the new one.
        file.rewind()?;
        let line = format!("{boot} {:020}", if through { after } else { due });
        file.write_all(line.as_bytes())?;
        if text.len() > line.len() {
            file.set_len(line.len() as u64)?; // an editor may have added a line break
        }
    }
    drop(file); // a slow log must not block the other processes

    if is_clamped {
        shared_keys::after_clamping(path, rate).map_err(refusal)?;
        rate.warn_of_clamping();
    }
    Ok(rate.decide(through, left.abs()))
}

fn refusal(shared: SharedKey) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, shared)
}

#[cfg(test)]
mod tests {
    use std::{os::unix::fs::PermissionsExt, time::Duration};

    use super::*;

    #[test]
    #[ignore = "timed"]
    fn no_call_passes_another_that_has_locked_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let other = file_lock::open_or_create(&directory.path().join(file_lock::file_name("a").unwrap())).unwrap();
        file_lock::wait_for(&other).unwrap();
        let rate = Rate::new(1, Duration::from_secs(1), 1).unwrap();
        let asked = Rates::open(directory.path()).unwrap().ask("a", rate, 1);
        assert_eq!(asked.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[test]
    fn a_call_that_has_waited_for_a_removed_file_counts_in_the_new_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().canonicalize().unwrap().join("rate");
        let hourly = Rate::new(1, Duration::from_secs(3600), 1).unwrap();
        let cleanup = file_lock::open_or_create(&path).unwrap();
        file_lock::wait_for(&cleanup).unwrap();
        std::thread::scope(|threads| {
            threads.spawn(|| assert_eq!(step(&path, hourly, 1, "now").unwrap(), Decision::Through { left: 0 }));
            std::thread::sleep(Duration::from_millis(100)); // if the call comes later, the test proves less
            fs::remove_file(&path).unwrap();
            drop(cleanup);
        });
        assert!(matches!(step(&path, hourly, 1, "now").unwrap(), Decision::Denied { .. }));
    }

    #[test]
    fn containers_with_ids_of_their_own_share_a_rate() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("rate");
        let hourly = Rate::new(1, Duration::from_secs(3600), 1).unwrap();
        assert_eq!(step(&path, hourly, 1, "host").unwrap(), Decision::Through { left: 0 });
        for container in ["container", "host", "container"] {
            let decision = step(&path, hourly, 1, container).unwrap();
            assert!(matches!(decision, Decision::Denied { .. }), "{container}: {decision:?}");
        }
    }

    #[test]
    fn a_time_far_ahead_is_from_an_earlier_boot() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("rate");
        std::fs::write(&path, format!("before {:020}", i64::MAX)).unwrap();
        let hourly = Rate::new(1, Duration::from_secs(3600), 1).unwrap();
        assert_eq!(step(&path, hourly, 1, "now").unwrap(), Decision::Through { left: 0 });
    }

    #[test]
    fn a_file_from_before_the_start_denies_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("rate");
        let hourly = Rate::new(1, Duration::from_secs(3600), 1).unwrap();
        assert_eq!(step(&path, hourly, 1, "before").unwrap(), Decision::Through { left: 0 });
        std::fs::File::open(&path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        assert_eq!(step(&path, hourly, 1, "now").unwrap(), Decision::Through { left: 0 });
    }

    #[test]
    fn a_longer_text_does_not_end_the_limit() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("rate");
        std::fs::write(&path, format!("now {:020}\n", 0)).unwrap();
        let hourly = Rate::new(1, Duration::from_secs(3600), 1).unwrap();
        assert_eq!(step(&path, hourly, 1, "now").unwrap(), Decision::Through { left: 0 });
        assert!(matches!(step(&path, hourly, 1, "now").unwrap(), Decision::Denied { .. }));
    }

    #[test]
    fn each_user_that_may_write_the_directory_may_ask() {
        let directory = tempfile::tempdir().unwrap();
        let shared = directory.path().join("shared");
        let rates = Rates::open(&shared).unwrap();
        for (mode, permissions) in [(0o777, 0o666), (0o770, 0o660)] {
            std::fs::set_permissions(&shared, std::fs::Permissions::from_mode(mode)).unwrap();
            let _ = rates.ask(&format!("{mode}"), Rate::new(1, Duration::from_secs(1), 1).unwrap(), 1).unwrap();
            let made = std::fs::metadata(shared.join(mode.to_string())).unwrap().permissions().mode();
            assert_eq!(made & permissions, permissions, "{made:o}");
        }
        assert_eq!(std::fs::read_dir(&shared).unwrap().count(), 2);
    }
}
