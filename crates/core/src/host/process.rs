//! Names a process, so that others on the same host can see whether it has ended.
//!
//! # Design
//!
//! **In case of doubt, a process counts as running.** A client may release the lock of a process that has ended, and
//! must never release that of one that runs. So only the kernel that ran the process can say that it has ended, and
//! only to somebody in the same pid namespace:
//!
//! | the record has | because |
//! |---|---|
//! | the boot id | each kernel has its own numbers; after a restart nobody can tell this host from another one |
//! | the pid namespace | containers of one host count their processes from 1 |
//! | the time namespace | the kernel shifts start times by it |
//! | the start time | the kernel uses the number of a process again |
//!
//! The kernel also uses the number of a namespace again, but only after its last process has ended.
//!
//! Clones of a running virtual machine share all of this. So a client also demands proof that the claim was made here.
//!
//! Rejected: the host's name, which containers and clones share; `/proc/PID` alone, which can hide the processes of
//! other users.

use crate::{fork::PerProcess, os};

/// A process, as stores keep it: boot id, pid namespace, time namespace, process id and start time, with blanks between
/// them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Process(Box<str>);

/// Whether another process runs, as far as this one can see.
#[derive(Debug)]
pub enum Life {
    /// It runs. The descriptor becomes readable when the last of its threads has ended.
    Runs(os::Descriptor),
    /// It has ended.
    Ended,
    /// It is out of sight, for instance on another host or in another container.
    Unknown,
}

impl From<&str> for Process {
    /// Reads the text that a store has kept.
    fn from(text: &str) -> Self {
        Self(text.into())
    }
}

impl Process {
    /// The text that stores keep.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// This process. `None` if others could not see its end.
    pub fn this() -> Option<&'static Process> {
        static THIS: PerProcess<Option<Process>> =
            PerProcess::new(|| os::describe_process().map(|text| Process(text.into())));
        let this = THIS.get().as_ref()?;
        // The pid differs in the child of a fork that has not called `fork::in_child`.
        this.parts().is_some_and(|(_, pid, _)| pid == std::process::id()).then_some(this)
    }

    /// Whether it runs.
    pub fn life(&self) -> Life {
        let Some((own_scope, ..)) = Process::this().and_then(Process::parts) else { return Life::Unknown };
        let Some((scope, pid, start)) = self.parts() else { return Life::Unknown };
        if own_scope != scope {
            return Life::Unknown;
        }
        match os::life(pid, start) {
            // If our own description has changed, this process was restored from a checkpoint, perhaps on another host,
            // where the pid means nothing.
            Life::Ended if os::describe_process().as_deref() != Process::this().map(Process::as_str) => Life::Unknown,
            life => life,
        }
    }

    /// The process's scope (boot id and namespaces), its id and its start time.
    fn parts(&self) -> Option<(&str, u32, &str)> {
        let (rest, start) = self.0.rsplit_once(' ')?;
        let (scope, pid) = rest.rsplit_once(' ')?;
        Some((scope, pid.parse().ok()?, start))
    }
}

#[cfg(all(test, target_os = "linux"))]
#[allow(clippy::unwrap_used)] // a test that cannot set itself up has failed
mod tests {
    use std::process::{Child, Command, Stdio};

    use super::*;

    /// The description of a child process, which has the same scope as this one.
    fn record_of(child: &Child) -> Process {
        let this = Process::this().unwrap();
        let (scope, ..) = this.parts().unwrap();
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", child.id())).unwrap();
        let start = stat.rsplit_once(") ").unwrap().1.split(' ').nth(19).unwrap();
        Process(format!("{scope} {} {start}", child.id()).into())
    }

    fn sleeper() -> Child {
        Command::new("cat").stdin(Stdio::piped()).spawn().unwrap()
    }

    #[test]
    fn o5_the_end_of_a_process_is_seen_before_its_parent_has_cleared_it_away() {
        let mut child = sleeper();
        let record = record_of(&child);
        let Life::Runs(end) = record.life() else { panic!("it runs") };
        child.kill().unwrap();
        rustix::event::poll(&mut [rustix::event::PollFd::new(&end, rustix::event::PollFlags::IN)], None).unwrap();
        assert!(matches!(record.life(), Life::Ended), "a zombie");
        child.wait().unwrap();
        assert!(matches!(record.life(), Life::Ended));
    }

    #[test]
    fn o5_a_number_that_is_used_again_is_another_process() {
        let mut child = sleeper();
        let record = record_of(&child);
        let (rest, start) = record.0.rsplit_once(' ').unwrap();
        let earlier = Process(format!("{rest} {}", start.parse::<u64>().unwrap() - 1).into());
        assert!(matches!(earlier.life(), Life::Ended));
        assert!(matches!(record.life(), Life::Runs(_)));
        child.kill().unwrap();
        child.wait().unwrap();
    }

    #[test]
    fn o5_a_process_elsewhere_is_never_taken_for_dead() {
        let mut child = sleeper();
        let record = record_of(&child);
        child.kill().unwrap();
        child.wait().unwrap();
        let parts: Vec<&str> = record.0.split(' ').collect();
        for place in 0..3 {
            let mut other = parts.clone();
            other[place] = "4026539999";
            let elsewhere = Process(other.join(" ").into());
            assert!(matches!(elsewhere.life(), Life::Unknown), "{elsewhere:?}");
        }
        for unreadable in ["", "x", "a b c", &format!("{} x 7", parts[..3].join(" "))] {
            assert!(matches!(Process(unreadable.into()).life(), Life::Unknown), "{unreadable:?}");
        }
        assert!(matches!(Process::this().unwrap().life(), Life::Runs(_)));
    }
}
