//! Discards what a surviving daemon writes to a pipe that this program has read until now.
//!
//! Without a reader, the daemon would die of SIGPIPE at its next line. Passing the lines on instead would keep this
//! program's own reader waiting for as long as the daemon lives.

use std::{
    fs::File,
    io::PipeReader,
    os::unix::process::CommandExt,
    process::{Command, Stdio},
};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::os::fork;

/// If `pipe` still has a writer, leaves it to a `cat`, which ends with the last one. Call it after the guardian has
/// ended, and this process has closed its own writing end.
pub(crate) fn leave_behind(pipe: PipeReader) {
    let mut watched = [PollFd::new(&pipe, PollFlags::IN)];
    if poll(&mut watched, Some(&Timespec::default())).is_err() || watched[0].revents().contains(PollFlags::HUP) {
        return;
    }
    let _ = rustix::io::ioctl_fionbio(&pipe, false); // it does not fail for a pipe
    if let Ok(null) = File::open("/dev/null") {
        fork::replace_inherited_descriptors(&null.into()); // or `cat` would keep the caller's other pipes open
    }
    let mut cat = Command::new("cat");
    cat.stdin(pipe).stdout(Stdio::null()).stderr(Stdio::null()).current_dir("/").process_group(0);
    let _ = cat.spawn(); // on a system without it, the daemon has a closed pipe
}
