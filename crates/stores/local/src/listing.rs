//! Lists holders and waiters, takes a lock by force, and raises the fences of all locks.
//!
//! # Design
//!
//! **To break a lock, the store removes its file.** The next taker makes a new file. The breaker first announces the
//! removal in the file, and a taker compares its locked file with the one at the path *after* it has recorded its
//! grant. So one of the two sees the other, and there are never two holders. Rejected: killing the holder, which may
//! belong to another user or be innocent.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use fencepost_core::{
    claim::{Forced, Holder, LockState},
    fence::Fence,
    listing::{FirstNames, Page, PageRequest},
    name::LockName,
    owner::Owner,
    store::holder_among,
};

use crate::{
    client::Client,
    directory::Directory,
    failure::Failure,
    files,
    keys::{LOCK_SUFFIX, LockPaths, QUEUE_SUFFIX, lock_files, name_of},
    lockfile::LockFile,
    queue,
    record::{self, Identity, Seats},
    retry::retry,
    seats::{self, SeatRecord},
};

/// The locks that are held or waited for, sorted by name. Changes nothing; where there is no directory, nothing is
/// held.
pub(crate) fn inspect(directory: &Path, only: Option<&LockName>) -> Result<Vec<LockState>, Failure> {
    let all = PageRequest::default();
    let Some(name) = only else { return Ok(list(directory, &all)?.locks) };
    let mut found = Found(FirstNames::new(&all));
    let paths = LockPaths::of(directory, name);
    found.lock_file(&paths.file, Some(name), |paths, at| seats::all(paths, at, queue::is_alive))?;
    found.queue(&paths.queue())?;
    Ok(found.into_page().locks)
}

/// Reads one holder, without the other seats and without the queue.
pub(crate) fn find_holder(directory: &Path, name: &LockName, owner: &Owner) -> Result<Option<Holder>, Failure> {
    let all = PageRequest::default();
    let mut found = Found(FirstNames::new(&all));
    let own_seat = |paths: &LockPaths, at| Ok(Vec::from_iter(seats::of(paths, at, owner, queue::is_alive)?));
    found.lock_file(&LockPaths::of(directory, name).file, Some(name), own_seat)?;
    Ok(holder_among(found.into_page().locks, owner))
}

/// One page of the locks that are held or waited for.
pub(crate) fn list(directory: &Path, request: &PageRequest) -> Result<Page, Failure> {
    let mut found = Found(FirstNames::new(request));
    for entry in files::entries(directory)? {
        let path = entry?.path();
        if name_of(&path).is_some_and(|name| !found.0.wants(&name)) {
            continue;
        }
        let file_name = path.file_name().unwrap_or_default().as_encoded_bytes();
        if file_name.ends_with(LOCK_SUFFIX.as_bytes()) {
            found.lock_file(&path, None, |paths, at| seats::readable(paths, at, queue::is_alive))?;
        } else if file_name.ends_with(QUEUE_SUFFIX.as_bytes()) {
            found.queue(&path)?;
        }
    }
    Ok(found.into_page())
}

/// Takes a lock from its holder.
pub(crate) async fn force(client: &Client, name: &LockName, if_fence: Option<Fence>) -> Result<Forced, Failure> {
    retry(&client.directory, || remove(client, &client.paths(name), if_fence)).await
}

fn remove(client: &Client, paths: &LockPaths, if_fence: Option<Fence>) -> Result<Forced, Failure> {
    let Some(lock) = LockFile::open_existing(paths)? else { return Ok(Forced::NotHeld) };
    let at = lock.identity(&paths.file)?;
    let current = || match lock.seats(paths)? {
        Seats::None if lock.is_held(&paths.file)? => lock.recorded(&paths.file),
        seats => lock.anyone_seated(paths, seats),
    };
    let Some(holder) = current()? else { return Ok(Forced::NotHeld) };
    if if_fence.is_some() && holder.fence != if_fence {
        return Ok(Forced::OtherFence(holder.fence));
    }

    let still = || Ok(if_fence.is_none() || current()?.and_then(|holder| holder.fence) == if_fence);
    if !lock.remove_if(&client.directory, paths, still)? {
        return Ok(Forced::OtherFence(current()?.and_then(|holder| holder.fence)));
    }

    // The seats belong to the removed file, so they no longer count, even if this user may not remove them. Removing
    // them wakes the waiters.
    for (seat, _) in seats::readable(paths, at, queue::lives).unwrap_or_default() {
        let _ = files::remove(&seat);
    }
    Ok(Forced::Broken(Some(holder)))
}

/// Lets every later fence in this directory be above `above`. The file of a lock can have lower numbers left, even if
/// the range file is higher.
pub(crate) async fn raise_fences(directory: &Arc<Directory>, above: Fence) -> Result<(), Failure> {
    let raise_ranges = || {
        let range_file = directory.range_file.lock()?;
        if range_file.is_above(above.get())? { Ok(()) } else { range_file.skip_to(above.get()) }
    };
    retry(directory, raise_ranges).await?;

    // Other clients need the range file, so it is not locked while this reads all files.
    for file in lock_files(&directory.path)? {
        let file = file?;
        if let Some(lock) = LockFile::open_to_read(&file)?
            && let page = lock.page(&file)?
            // A file without a name or a fence is new or damaged, and issues no lower fence.
            && let Ok(Ok(name)) = record::name_in(&file, &page).map(LockName::kept)
            // A read that overlaps a holder's write can look damaged too.
            && let Some(last) = record::holder(&page).or_else(|| record::holder(&lock.page(&file).ok()?))
            && last.fence < Some(above)
        {
            let paths = LockPaths { name, file };
            retry(directory, || lock.end_range(&directory.range_file.lock()?, &paths)).await?;
        }
    }
    Ok(())
}

struct Found<'a>(FirstNames<'a, LockState>);

impl Found<'_> {
    /// Adds the holders that a lock's file shows. `asked` is the lock's name, if the caller knows it. A file that
    /// somebody has emptied shows neither the name nor its seats.
    fn lock_file(
        &mut self,
        path: &Path,
        asked: Option<&LockName>,
        seated: impl FnOnce(&LockPaths, Identity) -> Result<Vec<(PathBuf, SeatRecord)>, Failure>,
    ) -> Result<(), Failure> {
        let Some(lock) = LockFile::open_to_read(path)? else { return Ok(()) };
        let held = lock.is_held(path)?;
        let page = lock.page(path)?;
        let is_new = record::is_new(&page);
        let seats = record::seats_in(&page);
        let name = if is_new {
            asked.cloned() // emptied, or its first taker has not written yet
        } else if held || seats != Seats::None {
            LockName::kept(record::name_in(path, &page)?).ok()
        } else {
            None // free
        };

        let Some(name) = name else { return Ok(()) };
        if !is_new && seats == Seats::None {
            self.update(&name, |lock| lock.holders = record::holder(&page).into_iter().collect());
            return Ok(());
        }

        // If another client has locked the file, it only looks at the seats, or is about to take one.
        let paths = LockPaths { name, file: path.to_owned() };
        let found = seated(&paths, lock.identity(path)?)?;
        let mut holders: Vec<Holder> = found.into_iter().map(|(_, record)| record.holder(seats)).collect();
        holders.sort_by_key(|holder| (holder.since_unix_ms, holder.slots.first().copied(), holder.owner));
        if !holders.is_empty() {
            self.update(&paths.name, |lock| lock.holders = holders);
        }
        Ok(())
    }

    fn queue(&mut self, path: &Path) -> Result<(), Failure> {
        for (name, waiter) in queue::waiters(path)? {
            self.update(&name, |lock| lock.waiters.push(waiter));
        }
        Ok(())
    }

    /// Changes the state of a lock, unless it is beyond the page.
    fn update(&mut self, name: &LockName, change: impl FnOnce(&mut LockState)) {
        if self.0.get_mut(name).is_none() {
            self.0.insert(name.clone(), LockState { name: name.clone(), holders: Vec::new(), waiters: Vec::new() });
        }
        if let Some(lock) = self.0.get_mut(name) {
            change(lock);
        }
    }

    fn into_page(self) -> Page {
        let (locks, next) = self.0.finish();
        Page { locks: locks.into_values().collect(), next }
    }
}
