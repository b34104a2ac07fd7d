//! The seats of readers and holders of permits, which hold one lock together.
//!
//! Each has a *seat*, a file in the lock's directory of seats. The flock on it shows that its owner is alive, as with a
//! waiter's ticket. So the kernel frees a seat at once when its owner dies.
//!
//! To take a seat, a client needs two locks for some microseconds. The lock on the directory of seats lets one client
//! at a time inspect the seats. The lock on the lock's own file keeps out exclusive takers. The lock's record then says
//! that there are seats, and of which kind. An exclusive taker inspects the seats only if the record says so. So a lock
//! that nobody shares costs nothing more.
//!
//! The directory stays when the last owner of a seat leaves, like the lock's file. If it were removed while a client is
//! inside, two clients could take seats at once. So pruning removes it only under its lock.
//!
//! A seat belongs to the lock's file at which it was taken. Removing that file takes the lock from all holders.
//!
//! # Design
//!
//! **Each reader and each permit has a seat of its own.** A plain lock pays nothing for this, since its taker reads the
//! record for the fence anyway. One descriptor keeps a seat, so the guardian of `fencepost run` can hold it. The
//! directory of seats has a lock of its own, because two readers that arrive together would otherwise take each other
//! for a writer. Rejected: `LOCK_SH` on the lock's file, which does not show who holds, cannot count permits, and would
//! be only half of what a seat's descriptor has to keep; a list of holders in one file, in which the dead would stay;
//! locks on ranges of bytes, whose holders cannot be listed by name and which need `unsafe` or another crate.
//!
//! **To find free slots, a client reads every seat but its own.** It keeps those open, so their inodes prove that they are
//! the files that it wrote. Rejected: remembering the seats of others, since an owner token can return with other slots
//! in a file with the same inode; a table of slots, which older clients would not keep.

use std::{
    fs,
    os::unix::fs::DirEntryExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use fencepost_core::{
    claim::{Claim, Claimant, Holder, Mode},
    fence::Fence,
    owner::Owner,
};
use rustix::{
    fd::OwnedFd,
    fs::{Mode as Permissions, OFlags},
    io::Errno,
};
use serde::{Deserialize, Serialize};

use crate::{
    directory::Directory,
    failure::{Failure, RetryAfter},
    files::{self, UNNAMED, inode_at, inode_of, touch},
    keys::LockPaths,
    queue,
    record::{Identity, Seats},
};

/// A seat of this client. Dropping it frees the seat, unless another process has the descriptor. The next client that
/// inspects the seats removes its file.
#[derive(Debug)]
pub(crate) struct Seat {
    path: PathBuf,
    pub(crate) inode: u64,
    /// The flock on this file shows that the owner is alive.
    pub(crate) file: OwnedFd,
}

/// The text of a seat's file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SeatRecord {
    /// The inode and the birth time of the lock's file.
    of_file: (u64, u64),
    owner: String,
    claimant: Claimant,
    since_unix_ms: u64,
    mode: Mode,
    slots: Vec<u32>,
    fence: Option<u64>,
}

impl SeatRecord {
    pub(crate) fn new(
        at: Identity,
        claim: &Claim,
        mode: Mode,
        since_unix_ms: u64,
        slots: &[u32],
        fence: Fence,
    ) -> Self {
        Self {
            of_file: (at.inode, at.born),
            owner: claim.owner().to_string(),
            claimant: (*claim.claimant).clone(),
            since_unix_ms,
            mode,
            slots: slots.to_vec(),
            fence: Some(fence.get()),
        }
    }

    pub(crate) fn mode(&self) -> Mode {
        self.mode
    }

    /// The holder, for display. `seats` comes from the lock's own record, which has the current limit.
    pub(crate) fn holder(&self, seats: Seats) -> Holder {
        let mode = match (self.mode, seats) {
            (Mode::Permits { count, .. }, Seats::Permits(of)) => Mode::Permits { count, of },
            (mode, _) => mode,
        };
        Holder {
            claimant: self.claimant.clone(),
            owner: self.owner.parse().ok(),
            mode,
            slots: self.slots.iter().copied().collect(),
            fence: self.fence.and_then(Fence::new),
            since_unix_ms: Some(self.since_unix_ms),
            expires_in: None,
        }
    }
}

/// The lock of the directory of seats. One client at a time takes a seat.
#[derive(Debug)]
pub(crate) struct SeatsLock(OwnedFd);

impl Drop for SeatsLock {
    fn drop(&mut self) {
        files::unlock(&self.0);
    }
}

impl SeatsLock {
    /// Makes the directory of seats if it is missing. Never waits for another client.
    pub(crate) fn take(directory: &Directory, paths: &LockPaths) -> Result<Self, Failure> {
        Self::at(directory, paths.seats())
    }

    /// Like [`take`](Self::take), for the directory of seats at `path`.
    pub(crate) fn at(directory: &Directory, path: PathBuf) -> Result<Self, Failure> {
        loop {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
            let seats = match rustix::fs::open(&path, flags, Permissions::empty()) {
                Ok(seats) => seats,
                Err(Errno::NOENT) => {
                    files::make_directory(&path, directory.directory_mode)?;
                    continue;
                }
                Err(errno) => return Err(Failure::system("opening", &path)(errno)),
            };

            // This works on NFS too. NFS locks only files, and the local kernel keeps the locks on directories.
            if !files::try_lock(&seats, &path)? {
                return Err(Failure::Again(RetryAfter::Locked(path)));
            }
            // Somebody may have pruned or removed the directory meanwhile.
            if inode_at(&path)? == Some(inode_of(&seats, &path)?) {
                return Ok(Self(seats));
            }
        }
    }
}

impl Seat {
    /// Takes a seat. The caller has locked the lock's own file, so no other client looks meanwhile.
    pub(crate) fn take(directory: &Directory, paths: &LockPaths, record: &SeatRecord) -> Result<Self, Failure> {
        let text = serde_json::to_vec(record).unwrap_or_default(); // strings and numbers always become JSON
        let path = paths.seats().join(&record.owner);
        let unnamed = paths.seats().join(format!("{UNNAMED}{}", record.owner));
        let written = files::write_locked(&unnamed, &text, directory.file_mode, directory.directory_mode);
        let Some(file) = written? else { return Err(Failure::Again(RetryAfter::Locked(unnamed))) };
        let inode = inode_of(&file, &unnamed)?;
        match rustix::fs::rename(&unnamed, &path) {
            Ok(()) => {}
            Err(Errno::NOENT) => return Err(Failure::Again(RetryAfter::Locked(unnamed))),
            Err(errno) => return Err(Failure::system("naming", &unnamed)(errno)),
        }
        Ok(Self { path, inode, file })
    }

    /// Whether the seat is still the file at its path. A file that cannot be examined does not count as removed.
    pub(crate) fn in_place(&self) -> bool {
        !matches!(inode_at(&self.path), Ok(inode) if inode != Some(self.inode))
    }

    /// Frees the seat. If another process has the descriptor, closing ours causes no event, so this touches the file to
    /// wake the waiters.
    pub(crate) fn leave(self, descriptor_shared: bool) {
        // If the rest fails, the seat counts as a dead owner's.
        files::unlock(&self.file);
        if descriptor_shared {
            touch(&self.file);
        }
        if self.in_place() {
            let _ = rustix::fs::unlink(&self.path);
        }
    }
}

/// The seats that belong to the lock's file `at`, with their paths. `lives` checks whether a seat's owner is alive:
/// [`queue::lives`] also removes the seats of dead owners, and [`queue::is_alive`] changes nothing.
pub(crate) fn all(paths: &LockPaths, at: Identity, lives: Lives) -> Result<Vec<(PathBuf, SeatRecord)>, Failure> {
    each(&paths.seats(), at, lives)?.collect()
}

/// Like [`all`], but skips unreadable seats, so that one of them does not stop work on all the others.
pub(crate) fn readable(paths: &LockPaths, at: Identity, lives: Lives) -> Result<Vec<(PathBuf, SeatRecord)>, Failure> {
    each(&paths.seats(), at, lives)?.filter(|seat| !matches!(seat, Err(Failure::Foreign { .. }))).collect()
}

/// Any one seat that belongs to the lock's file `at`.
pub(crate) fn anyone(paths: &LockPaths, at: Identity) -> Result<Option<SeatRecord>, Failure> {
    Ok(each(&paths.seats(), at, queue::lives)?.next().transpose()?.map(|(_, record)| record))
}

/// Removes the seat of an owner, if there is one. The owner learns of that by its watch.
pub(crate) fn remove_of(paths: &LockPaths, at: Identity, owner: &Owner) -> Result<bool, Failure> {
    of(paths, at, owner, queue::lives)?.map_or(Ok(false), |(path, _)| files::remove(&path))
}

/// Like [`all`], for the seat of one owner.
pub(crate) fn of(
    paths: &LockPaths,
    at: Identity,
    owner: &Owner,
    lives: Lives,
) -> Result<Option<(PathBuf, SeatRecord)>, Failure> {
    seat_at(paths.seats().join(owner.to_string()), at, lives)
}

/// What a new claim needs to know of the seats.
#[derive(Default)]
pub(crate) struct Occupancy {
    pub(crate) anyone: Option<SeatRecord>,
    /// The slots of all permits.
    pub(crate) slots: Vec<u32>,
}

/// Inspects the seats that belong to the lock's file `at`. `own_slots` returns those of this client's seat with an owner
/// token and an inode.
pub(crate) fn occupancy(
    paths: &LockPaths,
    at: Identity,
    own_slots: impl Fn(&Owner, u64) -> Option<Arc<[u32]>>,
) -> Result<Occupancy, Failure> {
    let known = |entry: &fs::DirEntry| own_slots(&entry.file_name().to_str()?.parse().ok()?, entry.ino());
    let mut found = Occupancy::default();
    for entry in files::entries(&paths.seats())? {
        let entry = entry?;
        if found.anyone.is_some()
            && let Some(slots) = known(&entry)
        {
            found.slots.extend_from_slice(&slots);
        } else if let Some((_, record)) = seat_at(entry.path(), at, queue::lives)? {
            found.slots.extend_from_slice(&record.slots);
            found.anyone.get_or_insert(record);
        }
    }
    Ok(found)
}

type Lives = fn(&Path) -> Result<bool, Failure>;

fn each(
    seats: &Path,
    at: Identity,
    lives: Lives,
) -> Result<impl Iterator<Item = Result<(PathBuf, SeatRecord), Failure>>, Failure> {
    let seat = move |entry: fs::DirEntry| seat_at(entry.path(), at, lives);
    Ok(files::entries(seats)?.filter_map(move |entry| entry.and_then(seat).transpose()))
}

fn seat_at(path: PathBuf, at: Identity, lives: Lives) -> Result<Option<(PathBuf, SeatRecord)>, Failure> {
    if files::is_unnamed(&path) {
        let _ = lives(&path); // removes the file if its owner is dead; it may not have its permissions yet
        return Ok(None);
    }
    // A seat that belongs to a removed lock file is lost, and its owner is about to learn that.
    let record = read(&path, lives)?.filter(|record| record.of_file == (at.inode, at.born));
    Ok(record.map(|record| (path, record)))
}

/// The text of a seat; `None` if its owner is dead.
fn read(path: &Path, lives: Lives) -> Result<Option<SeatRecord>, Failure> {
    if !lives(path)? {
        return Ok(None);
    }
    let text = match fs::read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(Failure::system("reading", path)(files::as_errno(&error))),
    };
    match serde_json::from_slice(&text) {
        Ok(record) => Ok(Some(record)),
        Err(_) => {
            Err(Failure::Foreign { path: path.to_owned(), found: "is in use, and is no seat of Fencepost".to_owned() })
        }
    }
}
