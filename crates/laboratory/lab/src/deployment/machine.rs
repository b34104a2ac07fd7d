//! The machine of a server that stands alone, and the faults that do not depend on the store.

use std::sync::Arc;

use fencepost::clock::{BootClock, Clock};
use fencepost_core::mutex::Mutex;
use fencepost_servers::{
    Place, SlowDisk, SmallDisk, WallClock,
    set_up::{Node, Servers},
};

use super::{
    data::{Snapshot, restart},
    hardware::{Hardware, place},
    server_fault::{SLOW_WRITE, ServerFault, not_possible},
};
use crate::{fault::state, stop::Stop};

/// How many seconds a server's clock is set back: more than the TTL of any lease.
const BACK: i64 = 6;

/// A server on its machine.
#[derive(Debug)]
pub(super) struct Single<S> {
    pub(super) server: S,
    pub(super) machine: Machine,
}

/// The private host, disk or wall clock of a server.
#[derive(Debug)]
pub(super) struct Machine {
    /// What runs on it, for messages.
    runs: &'static str,
    place: Place,
    pub(super) disk: Option<Arc<SmallDisk>>,
    /// Why the server has no clock of its own, if it has none.
    clock: Result<Arc<WallClock>, String>,
    slow_disk: Mutex<Option<SlowDisk>>,
    snapshot: Snapshot,
}

impl Machine {
    /// `room` is the size of the disk in bytes, if the scenario needs a small one.
    pub(super) fn new(runs: &'static str, hardware: &Hardware, room: u64) -> Result<Self, Stop> {
        let disk = hardware.small_disk.map(|within| SmallDisk::new(within, room)).transpose();
        let disk = disk.map_err(Stop::NotInstalled)?.map(Arc::new);
        let clock = Err("on a host or a disk of its own a server runs on the machine's clock".to_owned());
        let place = place(hardware.lan.as_ref())?;
        Ok(Self { runs, place, disk, clock, slow_disk: Mutex::default(), snapshot: Snapshot::default() })
    }

    /// Starts a server there: on a clock of its own, if it has neither a disk nor a host.
    pub(super) fn start<S>(
        &mut self,
        on_disk: impl FnOnce(&Arc<SmallDisk>) -> S,
        on_host: impl FnOnce(&Place) -> S,
        on_clock: impl FnOnce(&Arc<WallClock>) -> S,
    ) -> S {
        if self.disk.is_none() && self.place.host().is_none() {
            self.clock = WallClock::new().map(Arc::new);
        }
        match (&self.disk, &self.clock) {
            (Some(disk), _) => on_disk(disk),
            (None, Ok(clock)) => on_clock(clock),
            (None, Err(_)) => on_host(&self.place),
        }
    }

    /// As `Deployment::shows`, for the faults that do not depend on the store.
    pub(super) fn shows(&self, servers: &dyn Servers, fault: ServerFault) -> Option<String> {
        if matches!(fault, ServerFault::Fill | ServerFault::Clear) {
            return self.disk.as_ref().map(|disk| format!("the disk is full: {}", disk.is_full()));
        }
        let server = *servers.data_nodes().first()?;
        match fault {
            ServerFault::Freeze | ServerFault::Thaw => Some(state(server.pid()).to_owned()),
            ServerFault::Restart | ServerFault::RestartEmpty | ServerFault::Restore => {
                server.pid().map(|pid| format!("it is process {pid}"))
            }
            ServerFault::JumpClock | ServerFault::SetClockBack => shows_time(server)
                .or_else(|| self.clock.as_ref().ok().map(|clock| format!("its clock is {:?} ns apart", clock.apart()))),
            _ => None,
        }
    }

    /// Makes a fault that does not depend on the store. A directory has no server, so only its disk can fail.
    pub(super) fn inflict(&self, servers: &dyn Servers, fault: ServerFault) -> Result<(), Stop> {
        let disk = || self.disk.as_ref().ok_or_else(|| Stop::NotInstalled("its data are on no small disk".to_owned()));
        let clock = || self.clock.as_ref().map_err(|why| Stop::NotInstalled(why.clone()));

        match (fault, servers.data_nodes().first().copied()) {
            (ServerFault::Fill, _) => disk()?.fill().map_err(Stop::NotInstalled)?,
            (ServerFault::Clear, _) => disk()?.clear().map_err(Stop::NotInstalled)?,
            (ServerFault::Freeze, Some(server)) => server.freeze(),
            (ServerFault::Thaw, Some(server)) => server.thaw(),
            (ServerFault::Restart | ServerFault::RestartEmpty, Some(server)) => restart(servers, server, fault)?,
            (ServerFault::Snapshot, Some(_)) => self.snapshot.take(servers)?,
            (ServerFault::Restore, Some(_)) => self.snapshot.restore(servers)?,
            (ServerFault::SlowWrites, Some(server)) => self.delay_writes(server),
            (ServerFault::QuickWrites, Some(server)) => {
                *self.slow_disk.lock() = None;
                server.thaw();
            }
            (ServerFault::JumpClock, Some(server)) => jump(clock()?, server, 3600)?,
            (ServerFault::SetClockBack, Some(server)) => jump(clock()?, server, -BACK)?,
            _ => return Err(not_possible(fault, self.runs)),
        }

        Ok(())
    }

    fn delay_writes(&self, server: Node<'_>) {
        match SlowDisk::of_log(server.pid(), SLOW_WRITE) {
            Ok(disk) => *self.slow_disk.lock() = Some(disk),
            // Many users may not trace processes, and their storms must still run.
            Err(why) => {
                eprintln!("the storm freezes {} instead of delaying its writes: {why}", self.runs);
                server.freeze();
            }
        }
    }
}

/// Moves a server's own wall clock by this many seconds, and checks that the server shows the new time.
pub(super) fn jump(clock: &WallClock, server: Node<'_>, by: i64) -> Result<(), Stop> {
    if !server.pid().is_some_and(|pid| clock.governs(pid)) {
        return Err(Stop::NotInstalled("the server does not read the clock that is to jump".into()));
    }
    let before = server.seconds();
    clock.stand_apart(by).map_err(Stop::NotInstalled)?;
    match (before, server.seconds()) {
        // Allow up to 60 s more: `before` is a moment old, has whole seconds, and may lack the date.
        (Some(before), Some(after)) if !(by..by + 60).contains(&apart(before, after)) => {
            Err(Stop::NotInstalled(format!("the server's clock moved by {} s and not by {by} s", apart(before, after))))
        }
        _ => Ok(()),
    }
}

/// The difference between a server's clock and the machine's, rounded so that a second makes no difference.
pub(super) fn shows_time(server: Node<'_>) -> Option<String> {
    let machine = BootClock.wall().duration_since(std::time::UNIX_EPOCH).ok()?.as_secs();
    let apart = apart(machine.try_into().ok()?, server.seconds()?);
    Some(format!("its clock is {} s apart from the machine's", (apart + 2).div_euclid(4) * 4))
}

/// The difference of two times in seconds, within half a day.
fn apart(before: i64, after: i64) -> i64 {
    (after - before + 43_200).rem_euclid(86_400) - 43_200
}
