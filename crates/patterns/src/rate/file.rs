//! Rate limits in a directory of one host, with one small file for each.

use std::{
    io::{self, Read, Seek, Write},
    path::{Path, PathBuf},
};

use fencepost_core::clock::{BootClock, Clock};

use super::{Decision, Rate};
use crate::file_lock;

/// Rate limits in a directory, by key. Calls block for a moment: each locks, reads and writes one file, but does not
/// wait for the disk.
#[derive(Clone, Debug)]
pub struct Rates(PathBuf);

impl Rates {
    /// The rate limits in this directory, which is created if necessary.
    ///
    /// # Errors
    /// If it cannot be created.
    pub fn open(directory: impl Into<PathBuf>) -> io::Result<Self> {
        let directory = directory.into();
        std::fs::create_dir_all(&directory)?;
        Ok(Self(directory))
    }

    /// Requests `count` calls, all or none. Keys have up to 200 bytes as encoded for a file name.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidInput`] if the key is empty or too long; [`io::ErrorKind::TimedOut`] if another process
    /// stopped in the middle of a call; errors of the system. Nothing was counted.
    pub fn ask(&self, key: &str, rate: Rate, count: u32) -> io::Result<Decision> {
        let path = self.0.join(file_lock::file_name(key)?);
        match rate.deny_above_burst(count) {
            Some(denied) => Ok(denied),
            None => step(&path, rate, count, &BootClock.boot_id()?),
        }
    }
}

fn step(path: &Path, rate: Rate, count: u32, boot: &str) -> io::Result<Decision> {
    let mut file = file_lock::open_or_create(path)?;
    file_lock::wait_for(&file)?;
    let mut text = String::new();
    file.read_to_string(&mut text)?;
    let now = (BootClock.of_host().as_nanos() / 1000) as i64; // 292,000 years
    // A restart or an invalid file resets the limit. Another boot id need not mean a restart: systemd-nspawn, LXC and
    // Proxmox give each container its own. The file's age and its stored time then decide.
    let age = BootClock.wall().duration_since(file.metadata()?.modified()?).unwrap_or_default();
    let is_from_this_boot = |due| age.as_micros() <= now as u128 && due <= now + rate.ahead_micros();
    let remembered = text.split_once(' ').and_then(|(of, due)| {
        let due: i64 = due.parse().ok()?;
        (of == boot || is_from_this_boot(due)).then_some(due)
    });
    // The burst may have been larger when the file was written.
    let due: i64 = remembered.unwrap_or(0).clamp(now, now + rate.ahead_micros());
    let after = due + rate.interval_micros() * i64::from(count);
    let left = rate.ahead_micros() - (after - now);
    let through = left >= 0;
    if through || remembered > Some(due) {
        // In one write, of one length: a process that is killed leaves the old text or the new one.
        file.rewind()?;
        let line = format!("{boot} {:020}", if through { after } else { due });
        file.write_all(line.as_bytes())?;
        if text.len() > line.len() {
            file.set_len(line.len() as u64)?; // an editor may have added a line break
        }
    }
    Ok(rate.decide(through, left.abs()))
}

#[cfg(test)]
mod tests {
    use std::{os::unix::fs::PermissionsExt, time::Duration};

    use super::*;

    #[test]
    fn no_call_passes_another_that_has_locked_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let other = file_lock::open_or_create(&directory.path().join(file_lock::file_name("a").unwrap())).unwrap();
        file_lock::wait_for(&other).unwrap();
        let rate = Rate::new(1, Duration::from_secs(1), 1).unwrap();
        let asked = Rates::open(directory.path()).unwrap().ask("a", rate, 1);
        assert_eq!(asked.unwrap_err().kind(), io::ErrorKind::TimedOut);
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
        step(&path, hourly, 1, "before").unwrap();
        std::fs::File::open(&path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        assert_eq!(step(&path, hourly, 1, "now").unwrap(), Decision::Through { left: 0 });
    }

    #[test]
    fn a_longer_text_does_not_end_the_limit() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("rate");
        std::fs::write(&path, format!("now {:020}\n", 0)).unwrap();
        let hourly = Rate::new(1, Duration::from_secs(3600), 1).unwrap();
        step(&path, hourly, 1, "now").unwrap();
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
