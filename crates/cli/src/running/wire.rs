//! The channel between this process and the process that it forked: a socket for whole messages and their descriptors.

use std::{
    io,
    mem::MaybeUninit,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    time::Duration,
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::Errno,
    net::{RecvAncillaryBuffer, RecvAncillaryMessage, SendAncillaryBuffer, SendAncillaryMessage},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    acquiring::grant_info::GrantInfo,
    os::{self, watched_fd::WatchedFd},
    running::background::{Failed, Programs},
};

/// More than the longest message: owner tokens and fences of 250 locks, or the slots of 1,000 permits.
const LONGEST: usize = 32 * 1024;
/// The most descriptors that the kernel takes along with one message (unix(7), `SCM_MAX_FD`).
const MAX_DESCRIPTORS: usize = 253;

/// A message from the supervisor to the guardian.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// The supervisor claims locks with this owner token. The numbers are their indexes among the job's locks.
    Claiming { owner: String, locks: Vec<usize> },
    /// The supervisor holds the locks: start the command. The message carries the locks' descriptors, if there are any.
    Start(Start),
    /// The lease was extended: its end in nanoseconds of the boot clock.
    Deadline(u64),
    /// Pass this signal to the command.
    Signal(i32),
    /// The run has been interrupted, so its background work gets only the grace time.
    Interrupted,
    /// The command has ended by itself, and the time of the processes that it has left behind is up.
    EndLeftovers,
    /// The lease is lost for certain.
    Lost,
    /// Do not release the lock if `fencepost` ends now.
    NoRelease,
}

/// The data with which the guardian starts the command.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Start {
    pub(crate) grant: GrantInfo,
    /// How many descriptors come along.
    pub(crate) descriptors: usize,
    /// Whether the lock is free as soon as the supervisor has died, as with `mode=session`.
    pub(crate) ends_with_supervisor: bool,
    /// The lease's end in nanoseconds of the boot clock, where it has one.
    pub(crate) deadline: Option<u64>,
    /// The time between TERM and KILL.
    pub(crate) grace: Duration,
    /// The process group that the command joins. With `None`, the command gets a group of its own.
    pub(crate) job: Option<i32>,
    /// Whether the command's own group gets the terminal.
    pub(crate) terminal: bool,
}

/// A message from the guardian to the supervisor.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Report {
    /// The command runs, with this process id.
    Started(i32),
    /// The command could not be started. This is the system's error number.
    NotStarted(i32),
    /// The command was not started, because the lease had ended or was about to.
    TooLate,
    /// This signal has stopped the command.
    Stopped(i32),
    /// The command has ended with this code, but processes that it has started still run.
    Lingering(u8),
    /// These programs have outlived the command. The guardian repeats this until it ends them.
    Background(Programs),
    /// All processes of the command have ended, except the daemons that survive it and those that could not be ended.
    Ended(Ended),
}

/// How the command ended.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Ended {
    /// Its exit code; 128+n after signal n.
    pub(crate) code: u8,
    /// The signal that ended it.
    pub(crate) signal: Option<i32>,
    /// Whether the guardian ended it because the lease was lost or about to be.
    pub(crate) for_the_lease: bool,
    /// Whether all processes of the command had ended before the lease's deadline.
    pub(crate) in_time: bool,
    /// How many processes the command had left behind that had to be ended.
    pub(crate) left_behind: usize,
    /// Set if there are processes that could not be ended. The list has those that /proc shows.
    pub(crate) unkillable: Option<Vec<i32>>,
    pub(crate) killed: Option<Killed>,
    /// The first background work that has failed.
    pub(crate) failed: Option<Failed>,
    /// Background work that has failed before the guardian began to wait for it.
    pub(crate) failed_early: Option<Failed>,
    /// The programs that live on without the lock.
    pub(crate) survivors: Programs,
}

/// The first program of the command, other than its main process, that a forwarded signal has killed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Killed {
    pub(crate) signal: i32,
    pub(crate) program: String,
}

/// One end of the channel. It never blocks.
#[derive(Debug)]
pub(crate) struct Channel<D = OwnedFd>(D);

impl From<OwnedFd> for Channel {
    fn from(end: OwnedFd) -> Self {
        Self(end)
    }
}

impl Channel {
    /// Both ends.
    pub(crate) fn pair() -> io::Result<(Channel, Channel)> {
        let (a, b) = os::channel::pair()?;
        Ok((Channel(a), Channel(b)))
    }

    /// The same end, watched by the runtime.
    pub(crate) fn watched(self) -> io::Result<Channel<WatchedFd>> {
        WatchedFd::new(self.0).map(Channel)
    }

    /// Closes the sending half. The other side sees the end of the channel, and can still send.
    pub(crate) fn hang_up(&self) {
        // The call fails only if the other side is gone already.
        let _ = rustix::net::shutdown(&self.0, rustix::net::Shutdown::Write);
    }

    /// Receives one message; `None` when the other side is gone.
    ///
    /// # Errors
    /// `WouldBlock` when there is none yet.
    pub(crate) fn receive<T: DeserializeOwned>(&self) -> io::Result<Option<(T, Vec<OwnedFd>)>> {
        receive(self.0.as_fd())
    }
}

impl Channel<WatchedFd> {
    /// The next message; `None` when the other side is gone. Cancel safe.
    pub(crate) async fn next<T: DeserializeOwned>(&self) -> Option<T> {
        let received = self.0.read(receive).await;
        received.ok().flatten().map(|(message, _)| message)
    }
}

impl<D: AsFd> Channel<D> {
    /// Whether most of the channel's buffer is free.
    pub(crate) fn has_room(&self) -> bool {
        poll(&mut [PollFd::new(&self.0, PollFlags::OUT)], Some(&Timespec::default())) == Ok(1)
    }

    /// Sends one message.
    ///
    /// # Errors
    /// `WouldBlock` when the other side does not read, `BrokenPipe` when it is gone.
    pub(crate) fn send(&self, message: &impl Serialize, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        let text = serde_json::to_vec(message)?;
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if !descriptors.is_empty() && !control.push(SendAncillaryMessage::ScmRights(descriptors)) {
            return Err(io::Error::other(format!("more than {MAX_DESCRIPTORS} descriptors for one message")));
        }
        os::channel::send(self.0.as_fd(), &text, &mut control)
    }
}

impl<D: AsFd> AsFd for Channel<D> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

fn receive<T: DeserializeOwned>(channel: BorrowedFd<'_>) -> io::Result<Option<(T, Vec<OwnedFd>)>> {
    let mut text = vec![0; LONGEST];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut receive = || os::channel::receive(channel, &mut text, &mut control);
    let length = match receive() {
        // The other side ended without reading all our messages. The kernel reports that once, before the messages that
        // remain.
        Err(Errno::CONNRESET) => receive(),
        received => received,
    }?;
    if length == 0 {
        return Ok(None);
    }

    let descriptors = control.drain().flat_map(|message| match message {
        RecvAncillaryMessage::ScmRights(descriptors) => descriptors.collect(),
        _ => Vec::new(),
    });
    let descriptors = descriptors.collect();
    Ok(Some((serde_json::from_slice(&text[..length])?, descriptors)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_message_arrives_from_a_peer_that_left_ours_unread() {
        let (near, far) = Channel::pair().unwrap();
        near.send(&Request::Deadline(7), &[]).unwrap();
        far.send(&Report::TooLate, &[]).unwrap();
        drop(far);
        assert!(matches!(near.receive::<Report>(), Ok(Some((Report::TooLate, none))) if none.is_empty()));
        assert!(near.receive::<Report>().unwrap().is_none());
    }

    #[test]
    fn a_message_arrives_with_all_its_descriptors_and_then_the_end() {
        let (near, far) = Channel::pair().unwrap();
        assert_eq!(far.receive::<Request>().unwrap_err().kind(), io::ErrorKind::WouldBlock);
        near.send(&Request::Deadline(7), &[near.as_fd(); MAX_DESCRIPTORS]).unwrap();
        let (request, descriptors) = far.receive::<Request>().unwrap().unwrap();
        assert!(matches!(request, Request::Deadline(7)) && descriptors.len() == MAX_DESCRIPTORS);
        assert!(near.send(&Request::Deadline(8), &[near.as_fd(); MAX_DESCRIPTORS + 1]).is_err());
        drop((near, descriptors));
        assert!(far.receive::<Request>().unwrap().is_none());
        assert_eq!(far.send(&Request::Lost, &[]).unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }
}
