//! Writes results to stdout, whose reader may be slow or gone.

use std::os::fd::{AsFd, BorrowedFd};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::Errno,
};

use crate::output::exit::Ending;

pub(crate) fn print_json(value: &impl serde::Serialize) -> Ending {
    print(&format!("{}\n", to_json(value)))
}

pub(crate) fn to_json(value: &impl serde::Serialize) -> String {
    // Strings, numbers and lists of them always have a form in JSON.
    serde_json::to_string(value).unwrap_or_default()
}

/// Writes a text that must reach a reader to stdout. Fails if the reader is gone.
pub(crate) fn hand_over(text: &str) -> Result<(), Ending> {
    if write(text.as_bytes())? { Ok(()) } else { Err(Ending::internal("no process reads stdout")) }
}

/// Writes to stdout. It fails on a full disk, but not if the reader is gone.
pub(crate) fn print(text: &str) -> Ending {
    write(text.as_bytes()).map_or_else(|ending| ending, |_| Ending::answered())
}

/// Writes to stdout. Returns `false` if the reader is gone.
pub(crate) fn write(text: &[u8]) -> Result<bool, Ending> {
    write_to(std::io::stdout().as_fd(), text)
        .map_err(|error| Ending::internal(format!("cannot write to stdout: {error}")))
}

/// Like [`write()`], to any stream.
pub(crate) fn write_to(stream: BorrowedFd<'_>, mut text: &[u8]) -> Result<bool, Errno> {
    while !text.is_empty() {
        match rustix::io::write(stream, text) {
            Ok(written) => text = &text[written..],
            // Programs such as ssh make a pipe non-blocking for all that share it.
            Err(Errno::AGAIN | Errno::INTR) => _ = poll(&mut [PollFd::new(&stream, PollFlags::OUT)], None),
            Err(Errno::PIPE) => return Ok(false),
            Err(Errno::BADF) => break, // closed by the caller, who wants no output
            Err(error) => return Err(error),
        }
    }
    Ok(true)
}

/// Whether stdout is a pipe or a terminal whose other end is gone.
pub(crate) fn nobody_reads() -> bool {
    let stdout = std::io::stdout();
    let mut watched = [PollFd::new(&stdout, PollFlags::empty())];
    let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
    poll(&mut watched, Some(&at_once)).is_ok() && watched[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
}
