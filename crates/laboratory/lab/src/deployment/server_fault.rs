//! The faults that a store's servers can have.

use std::time::Duration;

use crate::stop::Stop;

/// A fault at a store's servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServerFault {
    /// Stops the server (SIGSTOP).
    Freeze,
    /// Resumes it (SIGCONT).
    Thaw,
    /// Kills it (SIGKILL) and starts it again with the data that it had.
    Restart,
    /// Kills it and starts it again without data. If there are several servers, only one of them.
    RestartEmpty,
    /// Moves its wall clock forward by an hour.
    JumpClock,
    /// Sets its wall clock back by a few seconds.
    SetClockBack,
    /// Stops replication to all replicas.
    HoldReplication,
    /// Stops replication to the replica that would become master.
    HoldTheHeir,
    /// An administrator cancels the statements that wait for a replica.
    CancelWaits,
    /// Stops the leader (SIGSTOP), and waits until another server leads.
    FreezeLeader,
    /// Cuts the leader off from the other servers, but not from clients. Waits until another server leads.
    CutOffLeader,
    /// The same for a follower, by relays.
    CutOffFollower,
    /// Makes each sync of the leader's disk take seconds.
    SlowDisk,
    /// Makes each write take [`SLOW_WRITE`].
    SlowWrites,
    /// Lets writes run at full speed again.
    QuickWrites,
    /// Fills the server's memory or disk.
    Fill,
    /// Makes room again.
    Clear,
    /// Kills the leader, and waits until another server leads.
    CrashMaster,
    /// Brings back the server that was killed, stopped or cut off by relays.
    Rejoin,
    /// Makes the server refuse writes.
    ReadOnly,
    /// Lets it accept writes again.
    Writable,
    /// Takes a snapshot of the store's data.
    Snapshot,
    /// Restores the snapshot, as an administrator restores a backup.
    Restore,
    /// An administrator makes another server the master. The old one goes on running.
    FailOver,
    /// Begins to move the cluster slots of a storm's locks to another master.
    MoveSlots,
    /// Moves their keys, and ends the move.
    FinishMove,
    /// An administrator ends the holders' sessions.
    EndSessions,
    /// An administrator breaks the scenario's lock.
    Break,
}

impl ServerFault {
    /// Its name in the history.
    pub(crate) fn word(self) -> &'static str {
        match self {
            ServerFault::Freeze | ServerFault::Thaw => "frozen (SIGSTOP)",
            ServerFault::Restart => "killed and restarted",
            ServerFault::RestartEmpty => "killed and restarted without data",
            ServerFault::JumpClock => "wall clock + 1 h",
            ServerFault::SetClockBack => "wall clock - 6 s",
            ServerFault::HoldReplication => "replication held back",
            ServerFault::HoldTheHeir => "replication to one replica held back",
            ServerFault::CancelWaits => "the wait for the standby cancelled",
            ServerFault::FreezeLeader => "leader frozen (SIGSTOP), another leads",
            ServerFault::CutOffLeader => "leader cut off, another leads",
            ServerFault::CutOffFollower => "follower cut off",
            ServerFault::SlowDisk => "leader's disk slow (fdatasync + 2.5 s)",
            ServerFault::SlowWrites | ServerFault::QuickWrites => "writes take 3 s",
            ServerFault::Fill | ServerFault::Clear => "full",
            ServerFault::CrashMaster => "leader killed, another leads",
            ServerFault::Rejoin => "the old leader returns",
            ServerFault::ReadOnly | ServerFault::Writable => "read-only",
            ServerFault::Snapshot => "snapshot taken",
            ServerFault::Restore => "snapshot restored",
            ServerFault::FailOver => "planned failover",
            ServerFault::MoveSlots | ServerFault::FinishMove => "slots move",
            ServerFault::EndSessions => "sessions ended by an administrator",
            ServerFault::Break => "lock broken by force",
        }
    }
}

/// As on a disk that stalls, or behind an admission webhook of Kubernetes that times out.
pub(crate) const SLOW_WRITE: Duration = Duration::from_secs(3);

pub(super) fn not_possible(fault: ServerFault, on: &str) -> Stop {
    Stop::NotInstalled(format!("\"{}\" means nothing on {on}", fault.word()))
}
