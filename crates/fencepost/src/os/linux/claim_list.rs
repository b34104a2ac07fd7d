//! Proves that a claim was made on this very machine (O5).
//!
//! Clones of a running virtual machine share their boot id, their namespaces and even their processes. So a record can
//! name a process that has ended here, and belong to a holder that runs on a clone.
//!
//! # Design
//!
//! **A process writes each claim into a file in `/dev/shm`, its claim list, before it sends the claim.** The file
//! outlives the process, and no other machine sees it. Without an entry, others wait for the TTL, so every failure here
//! is safe. Rejected: one mark for the whole process, which a snapshot copies with the process; `/tmp`, which can be a
//! shared disk, or private to one start of a service.
//!
//! **The file is mapped, so an entry costs no system call.** As with all shared memory, the process ends by SIGBUS if
//! its own user or root truncates the file. Removing the file does no harm. Rejected: a `pwrite` for each claim, which
//! is up to a tenth of a client's work for a free Redis lock; one write for many owner tokens that are drawn in
//! advance, since a snapshot would copy the entries of future claims to its clones; one write after the replies of a
//! batch, since a crash during the request would leave its locks held for their TTL.
//!
//! **New processes remove the claim lists of dead ones, in two steps.** A service that starts again must still find the
//! claim list of its predecessor.

use std::{
    fs::{self, File, Permissions},
    io::{self, BufReader, Read},
    os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use fencepost_core::{claim::Claim, fork::PerProcess, mutex::Mutex, owner::Owner, process::Process};
use memmap2::MmapMut;
use rustix::fs::{FlockOperation, Mode, OFlags, flock};

const DIRECTORY: &str = "/dev/shm";
const PREFIX: &str = "fencepost-claims-";
/// An entry is the beginning of an owner token. The rest stays secret, since all users can read the claim list.
const ENTRY_BYTES: usize = 8;
/// The file grows by whole pages of this many entries.
const PAGE_ENTRIES: usize = 512;
/// Readers stop here, after two million entries.
const MAX_BYTES: u64 = 16 << 20;
/// The claim list of a dead process stays until at least this many more of the same user have died.
const GENERATION: usize = 64;

/// The claim list of this process, which all its clients share.
static SHARED: PerProcess<Mutex<Shared>> = PerProcess::new(Mutex::default);

#[derive(Default)]
struct Shared {
    /// The clients that may have claims in a store.
    clients: usize,
    list: Option<io::Result<ClaimList>>,
}

/// One client's use of the claim list. If it is dropped, the claim list stays, since the client's locks may stay too.
#[derive(Debug)]
pub(crate) struct Writer {
    /// Changes only while [`SHARED`] is locked.
    is_closed: AtomicBool,
}

impl Writer {
    pub(crate) fn new() -> Self {
        SHARED.get().lock().clients += 1;
        Self { is_closed: AtomicBool::new(false) }
    }

    /// Enters a claim, for as long as it exists in this process.
    pub(crate) fn enter(&self, claim: &Arc<Claim>) {
        let mut shared = SHARED.get().lock();
        if self.is_closed.load(Relaxed) {
            return;
        }
        let Ok(list) = shared.list.get_or_insert_with(create_own) else { return };
        if let Err(error) = list.enter(claim) {
            tracing::debug!(lock = %claim.name().masked(), %error, "after a crash, this lock stays held for its TTL");
        }
    }

    /// For a client that has released all its claims. The last one removes the claim list.
    pub(crate) fn close(&self) {
        let mut shared = SHARED.get().lock();
        if self.is_closed.swap(true, Relaxed) {
            return;
        }
        shared.clients = shared.clients.saturating_sub(1);
        if shared.clients == 0
            && let Some(Ok(list)) = shared.list.take()
        {
            let _ = fs::remove_file(list.path); // otherwise a later sweep does
        }
    }
}

/// Whether `process` made the claim of `owner` on this machine.
pub(crate) fn has_entry(process: &Process, owner: &Owner) -> bool {
    contains(&path_of(process), owner)
}

fn create_own() -> io::Result<ClaimList> {
    let process = Process::this().ok_or(io::ErrorKind::Unsupported)?;
    sweep(Path::new(DIRECTORY));
    ClaimList::create(path_of(process)).inspect_err(|error| {
        tracing::info!("cannot write to {DIRECTORY}: {error}; after a crash, locks stay held for their TTL");
    })
}

struct ClaimList {
    path: PathBuf,
    /// Locked, which shows a sweep in any pid namespace that this process runs.
    file: File,
    entries: MmapMut,
    /// The claim of each entry.
    claims: Vec<Weak<Claim>>,
    /// The entries that may be overwritten.
    free: Vec<usize>,
}

impl ClaimList {
    fn create(path: PathBuf) -> io::Result<Self> {
        // After `exec`, the process has the same name, and finds the claim list of its former program.
        let _ = fs::remove_file(&path); // if one stays, the next line fails
        let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
        flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        file.set_permissions(Permissions::from_mode(0o644))?;
        Ok(Self { path, entries: extend(&file, 0, 0)?, file, claims: Vec::new(), free: Vec::new() })
    }

    fn enter(&mut self, claim: &Arc<Claim>) -> io::Result<()> {
        if self.free.is_empty() {
            self.make_room()?;
        }
        let entry = self.free.pop().expect("there is room");
        self.claims[entry] = Arc::downgrade(claim);
        self.entries[entry * ENTRY_BYTES..][..ENTRY_BYTES].copy_from_slice(&claim.owner().as_bytes()[..ENTRY_BYTES]);
        Ok(())
    }

    /// Frees at least a fifth of the entries, so that this search is rare.
    fn make_room(&mut self) -> io::Result<()> {
        let live = self.claims.iter().filter(|claim| claim.strong_count() > 0).count();
        let wanted = self.claims.len().max(live + live / 4 + 1);
        if wanted * ENTRY_BYTES > self.entries.len() {
            self.entries = extend(&self.file, self.entries.len(), wanted)?;
        }
        self.claims.resize(wanted, Weak::new());
        self.free.extend((0..wanted).filter(|entry| self.claims[*entry].strong_count() == 0));
        Ok(())
    }
}

/// Extends a new claim list of `length` bytes to at least so many entries, and maps all of it.
#[allow(unsafe_code)]
fn extend(file: &File, length: usize, entries: usize) -> io::Result<MmapMut> {
    // Zeros make the kernel allocate the pages now. With a hole, a full `/dev/shm` would end the process by SIGBUS.
    let wanted = entries.next_multiple_of(PAGE_ENTRIES) * ENTRY_BYTES;
    file.write_all_at(&vec![0; wanted - length], length as u64)?;
    // SAFETY: nobody else may write the mapped bytes or shorten the file. This process has created the file with
    // `O_EXCL`, and other users may only read it. Programs of this user and of root are trusted to leave it alone, as
    // they are with this process's memory. Other processes of Fencepost read it, change its mode or remove its name,
    // which leaves the pages as they are. The child of a fork makes its own claim list after `fork::in_child`, and
    // without that call its new clients make none. The caller does not use an earlier mapping again.
    unsafe { MmapMut::map_mut(file) }
}

/// The description of a process comes from the store, so only its letters and digits go into the path.
fn path_of(process: &Process) -> PathBuf {
    let name = process.as_str().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    Path::new(DIRECTORY).join(format!("{PREFIX}{name}"))
}

/// Any user can put a link or a pipe into the directory.
fn open(path: &Path) -> Option<File> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW | OFlags::NONBLOCK;
    rustix::fs::open(path, flags, Mode::empty()).ok().map(File::from)
}

fn contains(path: &Path, owner: &Owner) -> bool {
    let Some(file) = open(path) else { return false };
    let mut entries = BufReader::new(file.take(MAX_BYTES));
    let mut entry = [0; ENTRY_BYTES];
    while entries.read_exact(&mut entry).is_ok() {
        if owner.as_bytes().starts_with(&entry) {
            return true;
        }
    }
    false
}

/// Removes this user's dead claim lists in two steps. Once [`GENERATION`] unmarked ones have piled up, it marks them by
/// making them read-only, and removes those that an earlier sweep has marked.
fn sweep(directory: &Path) {
    let user = rustix::process::geteuid().as_raw();
    let (marked, unmarked): (Vec<_>, Vec<_>) = (fs::read_dir(directory).into_iter().flatten().flatten())
        .filter(|entry| entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes()))
        .filter_map(|entry| Some((entry.path(), entry.metadata().ok()?)))
        .filter(|(_, file)| file.uid() == user && file.nlink() == 1)
        .partition(|(_, file)| file.permissions().readonly());
    if unmarked.len() < GENERATION {
        return;
    }
    let is_unlocked = |file: File| flock(file, FlockOperation::NonBlockingLockExclusive).is_ok();
    let mut dead = unmarked;
    dead.retain(|(path, _)| open(path).is_some_and(is_unlocked));
    if dead.len() >= GENERATION {
        // Another process may sweep at the same time, so errors mean nothing.
        marked.iter().for_each(|(path, _)| _ = fs::remove_file(path));
        let files = dead.iter().filter_map(|(path, _)| open(path));
        files.for_each(|file| _ = file.set_permissions(Permissions::from_mode(0o444)));
    }
}

#[cfg(test)]
mod tests {
    use fencepost_core::{claim::Holding, limits::Ttl, name::LockName};

    use super::*;

    fn enter_new(list: &mut ClaimList) -> Arc<Claim> {
        let holding = Holding::exclusive(LockName::new("a").unwrap(), Owner::random().unwrap());
        let claim = Arc::new(Claim { holding, ttl: Ttl::DEFAULT, claimant: Arc::default() });
        list.enter(&claim).unwrap();
        claim
    }

    #[test]
    fn a_claim_list_keeps_live_claims_and_reuses_the_room_of_others() {
        let directory = tempfile::tempdir().unwrap();
        let mut list = ClaimList::create(directory.path().join("claims")).unwrap();
        let live: Vec<_> = (0..10_000).map(|_| enter_new(&mut list)).step_by(100).collect();
        assert!(live.iter().all(|claim| contains(&list.path, claim.owner())));
        assert!(!contains(&list.path, &Owner::random().unwrap()));
        assert_eq!(list.file.metadata().unwrap().len(), (PAGE_ENTRIES * ENTRY_BYTES) as u64);
    }

    #[test]
    fn o5_a_claim_list_grows_without_holes_and_keeps_its_entries() {
        let directory = tempfile::tempdir().unwrap();
        let mut list = ClaimList::create(directory.path().join("claims")).unwrap();
        let live: Vec<_> = (0..4 * PAGE_ENTRIES).map(|_| enter_new(&mut list)).collect();
        assert!(live.iter().step_by(7).all(|claim| contains(&list.path, claim.owner())));
        let file = list.file.metadata().unwrap();
        assert!(file.blocks() * 512 >= file.len(), "{file:?}");
    }

    #[test]
    fn o5_a_process_replaces_the_claim_list_that_it_had_before_an_exec() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("claims");
        enter_new(&mut ClaimList::create(path.clone()).unwrap());
        let claim = enter_new(&mut ClaimList::create(path.clone()).unwrap());
        assert!(contains(&path, claim.owner()));
    }

    #[test]
    fn sweeps_bound_the_dead_claim_lists_and_spare_live_and_recent_ones() {
        let directory = tempfile::tempdir().unwrap();
        let path = |number: usize| directory.path().join(format!("{PREFIX}{number}"));
        let live = ClaimList::create(path(usize::MAX)).unwrap();
        let foreign = tempfile::NamedTempFile::new_in(&directory).unwrap();
        for number in 0..5 * GENERATION {
            ClaimList::create(path(number)).unwrap();
            sweep(directory.path());
            assert!(path(number.saturating_sub(GENERATION - 1)).exists());
            assert!(fs::read_dir(&directory).unwrap().count() <= 2 * GENERATION + 2);
        }
        assert!(live.path.exists() && foreign.path().exists());
    }
}
