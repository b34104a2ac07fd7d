//! Cells: values that change on condition of their version, each a node `NAMESPACE/%cells/NAME`.
//!
//! The version is the transaction that wrote the node last. The whole ensemble counts transactions, and they never go
//! back. ZooKeeper compares another number, which starts again when a node is created. A change that was meant for a
//! deleted node could then be applied to its successor. So each value has a *mark*: an empty node below its own, named
//! after the change that wrote it. A change deletes the mark that its client has seen, in the same transaction. No two
//! changes leave the same mark.
//!
//! The clock is the leader's, whose time is in the reply to every write. A value that has expired stays until somebody
//! overwrites it or a sweep removes it. Each client sweeps now and then, after it has written a value that expires.
//!
//! # Design
//!
//! Rejected: leaving removed cells behind for ever, so that their versions go on rising; ZooKeeper's nodes with a TTL,
//! which are off by default and a minute late; an ephemeral node on a session of its own for each value that expires,
//! which costs a connection each and allows TTLs of twenty ticks at most.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost_core::{
    backoff::jitter,
    cells::{Cell, Change, Changed, Expected, Version},
    clock::{self, wall_unix_ms},
    error::{ErrorKind, Operation},
    name::LockName,
    owner::{OWNER_BYTES, Owner},
    pruning::Pruning,
    task,
};
use tokio::sync::oneshot;

use crate::{
    client::{Client, on_another_connection},
    failure::{self, Failure, if_exists},
    session::Session,
    sessions::Sessions,
    wire::{Code, CreateMode, GetChildrenResponse, GetDataResponse, MultiResponse, Op, Request, Stat},
};

/// How often a change tries again after another client was quicker. It usually finds a conflict then.
const TRIES: usize = 10;

/// One in this many writes of a cell with a TTL starts a sweep.
const SWEEP_ONE_IN: f64 = 32.0;
/// A sweep checks this many cells, starting at a random place in their listing. So in the long run, about a quarter of
/// the stored cells have expired.
const SWEEP_SAMPLE: usize = 128;
/// A client does not list more cells than this, since the reply would be too long.
pub(crate) const MAX_SWEPT: i32 = 100_000;

/// The node of a cell.
struct Found {
    stat: Stat,
    by: Owner,
    ttl: Option<Duration>,
    value: Vec<u8>,
}

impl Found {
    fn of(node: GetDataResponse, path: &str) -> Result<Self, Failure> {
        let foreign = || failure::foreign(format!("the node {path} contains a value that is not from Fencepost"));
        let (Header { by, ttl }, value) = Header::read(&node.data).ok_or_else(foreign)?;
        Ok(Self { stat: node.stat, by, ttl, value: value.to_vec() })
    }

    fn version(&self) -> Version {
        Version(self.stat.modified.unsigned_abs())
    }

    /// The remaining TTL at this time of the leader's clock.
    fn left(&self, unix_ms: i64) -> Option<Duration> {
        let age = u64::try_from(unix_ms.saturating_sub(self.stat.modified_unix_ms)).unwrap_or(0);
        self.ttl.map(|ttl| ttl.saturating_sub(Duration::from_millis(age)))
    }

    /// The cell in this node. `None` if it has expired by the leader's clock.
    async fn cell(&self, client: &Client, session: &Session) -> Result<Option<Cell>, Failure> {
        let expires_in = if self.ttl.is_some() { self.left(client.leaders_time(session).await?) } else { None };
        if expires_in == Some(Duration::ZERO) {
            return Ok(None);
        }
        Ok(Some(Cell { value: self.value.as_slice().into(), version: self.version(), by: self.by, expires_in }))
    }
}

/// The line before a value: the token of the change that wrote it, in hexadecimal digits, and the TTL in milliseconds.
#[derive(Debug, PartialEq, Eq)]
struct Header {
    by: Owner,
    ttl: Option<Duration>,
}

impl Header {
    /// The header, and the value behind it.
    fn read(data: &[u8]) -> Option<(Self, &[u8])> {
        let (digits, rest) = data.split_at_checked(2 * OWNER_BYTES)?;
        let by = std::str::from_utf8(digits).ok()?.parse().ok()?;
        let end = rest.iter().position(|byte| *byte == b'\n')?;
        let ttl = match std::str::from_utf8(&rest[..end]).ok()?.strip_prefix(' ')? {
            "-" => None,
            millis => Some(Duration::from_millis(millis.parse().ok()?)),
        };
        Some((Self { by, ttl }, &rest[end + 1..]))
    }
}

fn data(change: &Change, value: &[u8]) -> Vec<u8> {
    let ttl = change.ttl.map_or_else(|| "-".to_owned(), |ttl| ttl.millis().to_string());
    [format!("{} {ttl}\n", change.by).as_bytes(), value].concat()
}

impl Client {
    pub(crate) async fn read_cell(&self, key: &LockName) -> Result<Option<Cell>, Failure> {
        let session = self.any_session().await?;
        Ok(self.found(&session, &self.keys.cell(key)).await?.1)
    }

    pub(crate) async fn read_to_change(&self, key: &LockName) -> Result<Option<Cell>, Failure> {
        on_another_connection(|| self.check_permission_to_change(key)).await.map_err(Failure::not_applied)?;
        on_another_connection(|| self.read_cell(key)).await
    }

    pub(crate) async fn change_cell(&self, change: &Change) -> Result<Changed, Failure> {
        let unanswered = AtomicBool::new(false);
        let changed = on_another_connection(|| self.try_change(change, &unanswered)).await;
        if unanswered.into_inner() { changed } else { changed.map_err(Failure::not_applied) }
    }

    /// Reads the node of a cell, after the server has caught up with the leader. A node whose value has expired has no
    /// cell.
    async fn found(&self, session: &Session, path: &str) -> Result<(Option<Found>, Option<Cell>), Failure> {
        let (synchronized, node) = session
            .ask_both::<(), GetDataResponse>(Request::sync(self.keys.chroot()), Request::get(path, false))
            .await?;
        synchronized?;
        let Some(node) = if_exists(node)? else { return Ok((None, None)) };
        let found = Found::of(node, path)?;
        let cell = found.cell(self, session).await?;
        Ok((Some(found), cell))
    }

    /// The time on the leader's clock, in milliseconds since 1970. Clients that may not write use their own clock.
    async fn leaders_time(&self, session: &Session) -> Result<i64, Failure> {
        let parent = self.keys.cells();
        match session.ask(Request::transaction(&[Op::SetData { path: &parent, data: &[], version: None }])).await? {
            MultiResponse::Committed(Some(written)) => Ok(written.modified_unix_ms),
            MultiResponse::Committed(None) => Err(failure::unexpected_reply()),
            MultiResponse::Aborted(Code::NO_AUTH) => Ok(wall_unix_ms(&*self.clock).cast_signed()),
            MultiResponse::Aborted(code) => Err(failure::answered(code)),
        }
    }

    /// Applies a change. `unanswered` records whether the client has sent the change without seeing a reply, in this
    /// try or an earlier one.
    async fn try_change(&self, change: &Change, unanswered: &AtomicBool) -> Result<Changed, Failure> {
        let again = unanswered.load(Relaxed);
        let session = self.any_session().await?;
        let path = self.keys.cell(&change.key);
        let mark = format!("{path}/{}", change.by);

        for _ in 0..TRIES {
            let (found, cell) = self.found(&session, &path).await?;
            match &cell {
                Some(cell) if cell.by == change.by => return Ok(Changed::Done(cell.version)),
                None if again && change.value.is_none() => return Ok(Changed::Done(removed(change))),
                _ => {}
            }
            if !change.expected.matches(cell.as_ref()) {
                // An earlier try may have taken effect. After a conflict, the caller would change the cell twice.
                return if again { Err(Failure::overwritten()) } else { Ok(Changed::Conflict(cell)) };
            }

            let written = change.value.as_ref().map(|value| data(change, value));
            let old_mark = found.as_ref().map(|found| format!("{path}/{}", found.by));
            let mut steps: Vec<_> = match &old_mark {
                Some(mark) => vec![Op::Delete { path: mark }],
                None => vec![self.persistent(&path)],
            };

            match &written {
                Some(data) => {
                    steps.push(self.persistent(&mark));
                    steps.push(Op::SetData { path: &path, data, version: None });
                }
                None if found.is_some() => steps.push(Op::Delete { path: &path }),
                None => return Ok(Changed::Done(removed(change))), // there was no cell, as expected
            }

            unanswered.store(true, Relaxed);
            let done = session.ask(Request::transaction(&steps)).await?;
            unanswered.store(again, Relaxed);

            match done {
                MultiResponse::Committed(Some(written)) => {
                    if change.ttl.is_some() && jitter() < 1.0 / SWEEP_ONE_IN {
                        self.start_sweep(written.modified_unix_ms);
                    }
                    return Ok(Changed::Done(Version(written.modified.unsigned_abs())));
                }
                MultiResponse::Committed(None) => return Ok(Changed::Done(removed(change))),
                MultiResponse::Aborted(Code::NO_NODE) if found.is_none() => {
                    self.create_containers(&session, &self.keys.cells()).await?;
                }
                // Another client was quicker.
                MultiResponse::Aborted(Code::NO_NODE | Code::NODE_EXISTS) => {}
                MultiResponse::Aborted(code) => return Err(failure::answered(code)),
            }
        }

        Err(failure::answered(Code::NO_NODE))
    }

    /// Fails if this client may not change cells. The transaction creates one node twice, so it always fails.
    /// The server checks the permission first.
    async fn check_permission_to_change(&self, key: &LockName) -> Result<(), Failure> {
        let session = self.any_session().await?;
        let path = self.keys.cell(key);
        match session.ask(Request::transaction(&[self.persistent(&path), self.persistent(&path)])).await? {
            MultiResponse::Aborted(Code::NODE_EXISTS | Code::NO_NODE) => Ok(()),
            MultiResponse::Aborted(code) => Err(failure::answered(code)),
            MultiResponse::Committed(_) => Err(failure::unexpected_reply()),
        }
    }

    /// Removes all cells that have expired.
    pub(crate) async fn prune_cells(&self, pruning: &Pruning) -> Result<(), Failure> {
        let session = self.sessions.apart().await?;
        let cells = self.keys.cells();
        let children = session.find::<GetChildrenResponse>(Request::children(&cells, false)).await?;
        let Some(children) = children.filter(|children| !children.names.is_empty()) else { return Ok(()) };
        let unix_ms = self.leaders_time(&session).await?;
        for names in children.names.chunks(SWEEP_SAMPLE) {
            let paths: Vec<_> = names.iter().map(|name| format!("{cells}/{name}")).collect();
            let removals = removals(&session, &paths, unix_ms).await?;
            let removed = if pruning.dry_run { removals.len() } else { remove(&session, removals).await? };
            pruning.count_cells(names.len() as u64, removed as u64);
        }
        Ok(())
    }

    fn start_sweep(&self, unix_ms: i64) {
        let Ok(sweeping) = self.sweeping.clone().try_lock_owned() else { return };
        let sessions = self.sessions.clone();
        let cells = self.keys.cells();
        task::spawn(async move {
            if let Err(failure) = sweep(&sessions, &cells, unix_ms).await {
                tracing::debug!(?failure, "the client could not remove expired cells");
            }
            drop(sweeping);
        });
    }

    /// Creates a node without data that lives until somebody deletes it.
    fn persistent<'a>(&self, path: &'a str) -> Op<'a> {
        Op::Create { path, data: &[], access: self.access, create_mode: CreateMode::Persistent }
    }

    pub(crate) async fn until_changed(&self, key: &LockName, seen: Option<Version>) -> Result<(), Failure> {
        let path = self.keys.cell(key);
        loop {
            let session = self.any_session().await?;
            let turn = self.watched_reads.enter(Operation::Update, Some(key)).await.ok();
            let (found, cell) = self.found(&session, &path).await?;
            if let Some(turn) = turn {
                turn.end(found.as_ref().map_or(0, |found| found.value.len()));
            }
            if cell.as_ref().map(|cell| cell.version) != seen {
                return Ok(());
            }
            let (watcher, changed) = oneshot::channel();
            let watched = session.watch_for(&path, watcher).await?;
            if watched.map(|stat| stat.modified) != found.map(|found| found.stat.modified) {
                continue; // the node changed before the watch began
            }

            let end = async {
                match cell.and_then(|cell| cell.expires_in) {
                    Some(left) => clock::sleep(&*self.clock, left).await,
                    None => std::future::pending().await,
                }
            };

            tokio::select! {
                // An error says that the connection has ended, and the watch with it.
                _ = changed => {}
                () = end => {}
            }
        }
    }
}

/// Removes some of the cells that have expired at this time of the leader's clock.
async fn sweep(sessions: &Arc<Sessions>, cells: &str, unix_ms: i64) -> Result<(), Failure> {
    let session = sessions.apart().await?;
    if session.ask::<Stat>(Request::exists(cells)).await?.children > MAX_SWEPT {
        return Ok(());
    }
    let names = session.ask::<GetChildrenResponse>(Request::children(cells, false)).await?.names;
    let from_anywhere = names.iter().cycle().skip((jitter() * names.len() as f64) as usize);
    let paths: Vec<_> =
        from_anywhere.take(names.len().min(SWEEP_SAMPLE)).map(|name| format!("{cells}/{name}")).collect();
    remove(&session, removals(&session, &paths, unix_ms).await?).await.map(drop)
}

/// The requests that remove the expired ones among the cells at `paths`.
async fn removals(session: &Session, paths: &[String], unix_ms: i64) -> Result<Vec<Request>, Failure> {
    let nodes = session.ask_all::<GetDataResponse>(paths.iter().map(|path| Request::get(path, false)).collect()).await;
    let nodes: Vec<_> = nodes.into_iter().map(if_readable).collect::<Result<_, _>>()?;
    let removals = paths.iter().zip(nodes).filter_map(|(path, node)| {
        let found = Found::of(node?, path).ok().filter(|found| found.left(unix_ms) == Some(Duration::ZERO))?;
        // The mark is gone if somebody has written the cell since.
        let mark = format!("{path}/{}", found.by);
        Some(Request::transaction(&[Op::Delete { path: &mark }, Op::Delete { path }]))
    });
    Ok(removals.collect())
}

/// Another user's node must not keep the others from being removed.
fn if_readable(node: Result<GetDataResponse, Failure>) -> Result<Option<GetDataResponse>, Failure> {
    if_exists(node).or_else(|failure| if failure.kind == ErrorKind::PermissionDenied { Ok(None) } else { Err(failure) })
}

/// Returns how many of the removals took effect.
async fn remove(session: &Session, removals: Vec<Request>) -> Result<usize, Failure> {
    let answers = session.ask_all::<MultiResponse>(removals).await.into_iter();
    answers
        .map(|done| match done? {
            MultiResponse::Committed(_) => Ok(1),
            MultiResponse::Aborted(Code::NO_AUTH) => Err(failure::answered(Code::NO_AUTH)),
            MultiResponse::Aborted(_) => Ok(0),
        })
        .sum()
}

/// The result of a removal: the version that it removed.
fn removed(change: &Change) -> Version {
    match change.expected {
        Expected::Version(version) => version,
        Expected::Absent => Version(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_reads_back_and_nothing_foreign_does() {
        let key = LockName::new("x").unwrap();
        let change = Change::write(key, Expected::Absent, *b"1\n2").unwrap();
        let expiring = change.clone().expiring(fencepost_core::limits::Ttl::new(Duration::from_secs(7)).unwrap());
        for (change, ttl) in [(change, None), (expiring, Some(Duration::from_secs(7)))] {
            let stored = data(&change, b"1\n2");
            assert_eq!(Header::read(&stored), Some((Header { by: change.by, ttl }, &b"1\n2"[..])));
        }
        let digits = "0".repeat(40);
        for foreign in ["", "x", &digits, &format!("{digits} x\n"), &format!("{digits}-\n"), &format!("{digits} -")] {
            assert_eq!(Header::read(foreign.as_bytes()), None, "{foreign}");
        }
    }
}
