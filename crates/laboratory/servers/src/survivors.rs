//! Ends servers whose owner was killed: a shell waits for the end of the process that started them, and then ends them.
//!
//! # Design
//!
//! **The shell reads the process ids from a pipe,** which ends however its writer ends. Rejected: the kernel's
//! parent-death signal, which follows the thread that started the process and not the process, and needs code between
//! fork and exec.

use std::{
    io::Write,
    os::unix::process::CommandExt,
    process::{ChildStdin, Command, Stdio},
    sync::{Mutex, OnceLock, PoisonError},
};

/// The script reads a line for each server. Its input ends when the writing process ends; then it sends each server its
/// signal. It skips a process with another start time, which only reuses the number. It also ends processes that have
/// the mark but no line, since they started at the last moment. Then it removes the folders that have the mark in their
/// names.
const WATCH: &str = r#"
while read -r signal pid born; do servers="$servers $signal/$pid/$born"; done
for server in $servers; do
    signal=${server%%/*} rest=${server#*/}
    pid=${rest%/*} born=${rest#*/}
    [ -e "/proc/$pid" ] || continue
    began=$(sed 's/.*) //' "/proc/$pid/stat" 2>/dev/null | cut -d ' ' -f 20)
    [ "$began" = "$born" ] && kill -s "$signal" "$pid" && kill -s CONT "$pid"
done
for marked in $(grep -lszFx "$1" /proc/[0-9]*/environ); do
    pid=${marked#/proc/} pid=${pid%/environ}
    case "$servers " in *"/$pid/"*) ;; *) kill -s KILL "$pid" ;; esac
done
for folder in /dev/shm/*-"${1#*=}"-?????? "${TMPDIR:-/tmp}"/*-"${1#*=}"-??????; do
    [ ! -e "$folder" ] || rm -rf "$folder" || { sleep 1; rm -rf "$folder"; }
done
"#;

/// The environment variable that marks the children of this process.
const MARK: &str = "FENCEPOST_STARTED_BY";

/// Marks a command as ours, so that what it starts ends with this process also when that is killed before
/// [`end_with_us`] was called.
pub fn mark(command: &mut Command) -> &mut Command {
    command.env(MARK, us())
}

/// Makes the watcher send `signal` (`KILL` for instance) to a child process, such as a server, when this process is
/// killed.
pub fn end_with_us(server: u32, signal: &str) {
    static WATCHER: OnceLock<Option<Mutex<ChildStdin>>> = OnceLock::new();
    let (Some(watcher), Some(born)) = (WATCHER.get_or_init(watch), began(server)) else { return };
    let line = format!("{signal} {server} {born}\n");
    // The write fails if the watcher is gone. Then only the drop of the server ends it.
    let _ = watcher.lock().unwrap_or_else(PoisonError::into_inner).write_all(line.as_bytes());
}

fn watch() -> Option<Mutex<ChildStdin>> {
    let mut shell = Command::new("sh");
    // The shell gets its own process group, so that Ctrl-C does not end it.
    shell
        .args(["-c", WATCH, "sh", &format!("{MARK}={}", us())])
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    shell.spawn().ok()?.stdin.map(Mutex::new)
}

/// Identifies this process by its number and its start time, since a later process can get the same number.
pub(crate) fn us() -> String {
    let pid = std::process::id();
    format!("{pid}-{}", began(pid).unwrap_or_default())
}

/// The start time of a process, in clock ticks since the boot.
fn began(pid: u32) -> Option<String> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The process name comes before the field. It is in brackets, and can contain any character.
    stat.rsplit_once(") ")?.1.split(' ').nth(19).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use std::{thread, time::Duration};

    use super::*;

    /// The watcher normally watches its own process. Here it watches another one, which the test can kill.
    #[test]
    fn a_server_ends_with_the_process_that_was_killed() {
        let mut server = Command::new("sleep").arg("60").spawn().expect("a process");
        let mut other = Command::new("sleep").arg("60").spawn().expect("a process");
        let mut marked = Command::new("sleep").arg("60").env(MARK, "1-2").spawn().expect("a process");
        let mut watcher = Command::new("sh");
        watcher.args(["-c", WATCH, "sh", "FENCEPOST_STARTED_BY=1-2"]);

        let mut watcher = watcher.stdin(Stdio::piped()).spawn().expect("a shell");
        let mut lines = watcher.stdin.take().expect("a pipe was asked for");
        let data = tempfile::Builder::new().prefix("redis-1-2-").tempdir().expect("a folder");
        let born = began(server.id()).expect("it runs");
        writeln!(lines, "KILL {} {born}", server.id()).expect("it reads");
        writeln!(lines, "KILL {} 1", other.id()).expect("it reads"); // another process has this id by now
        thread::sleep(Duration::from_millis(50));
        for process in [&mut server, &mut marked] {
            assert!(process.try_wait().expect("our child").is_none(), "as long as we live");
        }

        drop(lines);
        for process in [&mut server, &mut marked] {
            let ended = (0..2000).any(|_| {
                thread::sleep(Duration::from_millis(10));
                process.try_wait().expect("our child").is_some()
            });
            assert!(ended, "it lives on");
        }

        watcher.wait().expect("our child");
        assert!(!data.path().exists(), "its data is left behind");
        assert!(other.try_wait().expect("our child").is_none(), "another process was killed");
        other.kill().and_then(|()| other.wait()).expect("our child");
    }
}
