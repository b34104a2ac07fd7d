//! File locks, owners and permissions on Linux and macOS, for the patterns whose files several users may share.

use std::{
    fs::{File, Metadata, OpenOptions},
    io,
    os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown},
    path::Path,
};

use fencepost_core::owner::Owner;
use rustix::{
    fs::{FlockOperation, flock},
    io::Errno,
};

/// Opens the file for reading and writing, and creates it if necessary. Every user who could replace it may
/// use it, whatever the umask of the process that created it.
pub(crate) fn open_or_create(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true);
    match options.open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        file => return file,
    }

    // The file gets its permissions before its name. Otherwise other users could find it and fail to open it.
    let beside = path.with_file_name(format!(".new-{}", Owner::random().map_err(io::Error::other)?));
    let file = options.clone().create_new(true).open(&beside)?;
    adopt_directory_owner(&file, path);

    let linked = share(&file, path).and_then(|()| std::fs::hard_link(&beside, path));
    std::fs::remove_file(&beside)?;
    match linked {
        // Another process has created it first.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => options.open(path),
        // The file system may have no links, or no permissions to set.
        Err(_) => options.create(true).open(path).inspect(|file| drop(share(file, path))),
        Ok(()) => Ok(file),
    }
}

/// In a directory with this bit, such as `/tmp`, users must not change the files of others.
const STICKY: u32 = 0o1000;

/// Gives a new file to the owner and the group of its directory, as far as this user may. Only root may change the
/// owner.
fn adopt_directory_owner(file: &File, path: &Path) {
    if let Ok(directory) = directory_of(path)
        && directory.mode() & STICKY == 0
    {
        // Otherwise the umask 002 would let a group write the file that may only read the directory.
        if directory.mode() & 0o020 != 0 {
            let _ = fchown(file, None, Some(directory.gid()));
        }
        let _ = fchown(file, Some(directory.uid()), None);
    }
}

fn directory_of(path: &Path) -> io::Result<Metadata> {
    std::fs::metadata(path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new(".")))
}

/// Adds permissions for all users who may write to the directory.
fn share(file: &File, path: &Path) -> io::Result<()> {
    let mode = directory_of(path)?.mode();
    // The write bits of the group and of others. In each triple `rwx`, the read bit is the one to the left.
    let write_bits = if mode & STICKY == 0 { mode & 0o022 } else { 0 };
    let read_bits = write_bits << 1;
    let mut permissions = file.metadata()?.permissions();
    let before = permissions.mode();
    permissions.set_mode(before | read_bits | write_bits);
    if permissions.mode() == before { Ok(()) } else { file.set_permissions(permissions) }
}

/// Locks the file until it is closed. Returns `false` if the file is already locked.
pub(crate) fn try_lock(file: &File) -> io::Result<bool> {
    match flock(file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(true),
        Err(Errno::WOULDBLOCK) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Whether an open file has no name any more.
pub(crate) fn is_removed(file: &Metadata) -> bool {
    file.nlink() == 0
}

pub(crate) fn create_new(path: &Path, mode: u32) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(mode).open(path)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};

    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn a_file_that_root_creates_belongs_to_the_owner_of_its_directory() {
        let directory = tempfile::tempdir().unwrap();
        fs::set_permissions(&directory, Permissions::from_mode(0o770)).unwrap();
        std::os::unix::fs::chown(&directory, Some(4711), Some(4712)).expect("only root can give a directory away");
        let file = open_or_create(&directory.path().join("record")).unwrap().metadata().unwrap();
        assert_eq!((file.uid(), file.gid()), (4711, 4712));
    }

    #[test]
    fn a_file_can_have_the_longest_name_and_stays_its_users_in_a_sticky_directory() {
        let directory = tempfile::tempdir().unwrap();
        fs::set_permissions(&directory, Permissions::from_mode(0o1777)).unwrap();
        let mode = |file: File| file.metadata().unwrap().permissions().mode();
        let usual = mode(File::create(directory.path().join("usual")).unwrap());
        assert_eq!(mode(open_or_create(&directory.path().join("n".repeat(255))).unwrap()), usual);
    }
}
