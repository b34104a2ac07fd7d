//! `acquire`: a lock for a script, with its renewer in the background.
//!
//! This file is the process that the script waits for, which prints the grant. [`start`] starts the [`renewer`].
//!
//! # Design
//!
//! **The caller says how long the lock lasts.** Rejected: until the parent process ends. In `$(…)`, in a pipeline or
//! under `timeout`, that parent ends at once, and which forms have such a parent differs between shells.

mod renewer;
mod start;
mod taking;

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use fencepost::{
    capabilities::FreedOnDeath,
    clock::{self, BootClock},
};
use rustix::{
    event::{PollFd, PollFlags, Timespec},
    process::Pid,
};

pub(super) use self::taking::Acquire;
use self::{
    renewer::{Renewer, RenewerReport, Taken},
    start::Role,
    taking::attempt,
};
use crate::{
    acquiring::{connection, grant_info::GrantInfo, wait_timeout::WaitTimeout},
    arguments::Global,
    os::{
        Process,
        signals::{self, Signals},
    },
    output::{
        exit::{self, Ending},
        stdout,
    },
    running::wire::Channel,
    runtime,
};

/// Takes a lock and leaves it held.
pub(crate) fn acquire(global: &Global, args: Acquire) -> Ending {
    let wait_timeout = WaitTimeout::begin(args.lease_flags.wait);
    if args.no_keep {
        return runtime::run(global, take_without_renewer(global, &args, wait_timeout));
    }

    let renewer = Renewer { global, args: &args, wait_timeout };
    if let Some(channel) = start::restarted() {
        if let (Ok(channel), Ok(caller)) = (channel, args.for_pid.map(open_caller).transpose()) {
            let _ = catch_unwind(AssertUnwindSafe(|| renewer.run(channel, caller)));
        }
        // Only the parent prints a result. It reports that the renewer has ended.
        std::process::exit(exit::INTERNAL.into());
    }

    if args.detach && args.lease_flags.max_hold.is_none() && stdout_leads_nowhere() {
        return Ending::usage(
            "nobody could release this lock, because --detach prints its owner token to a stdout that is closed or \
             /dev/null; limit the lock with --max-hold",
        );
    }

    let caller = match args.for_pid.map(open_caller).transpose() {
        Ok(caller) => caller,
        Err(ending) => return ending,
    };
    match start::start() {
        Err(error) => Ending::internal(format!("cannot start the renewer process: {error}")),
        Ok(Role::Parent(channel)) => await_renewer(global, &args, &channel),
        Ok(Role::Renewer(channel)) => renewer.run(channel, caller),
    }
}

/// Opens the process of `--for-pid`, whose end makes the renewer release the lock.
fn open_caller(id: i32) -> Result<Process, Ending> {
    let opened = Pid::from_raw(id).ok_or(rustix::io::Errno::SRCH).and_then(|pid| {
        // Open it before the claim, so that the renewer also notices a caller that ends during the wait.
        let process = Process::open(pid)?;
        // A process can be opened after its end, until its parent has asked for its exit code.
        if process.ends_within(Duration::ZERO) { Err(rustix::io::Errno::SRCH) } else { Ok(process) }
    });
    opened.map_err(|error| {
        Ending::usage(format!("cannot watch process {id}: {error}; name another one with --for-pid, or use --detach"))
    })
}

async fn take_without_renewer(global: &Global, args: &Acquire, wait_timeout: WaitTimeout) -> Result<Ending, Ending> {
    let signals = signals::hold().and_then(Signals::of).map_err(|error| Ending::internal(error.to_string()))?;
    let locks = tokio::select! {
        opened = connection::open(global, args.fenced, wait_timeout) => opened?,
        signal = signals.next_end() => return Err(Ending::interrupted(signal)),
    };
    if locks.capabilities().freed_on_death == FreedOnDeath::AtOnce {
        let message = "--no-keep needs locks that outlive this process, but locks in a directory or with \
            `mode=session` end with it";
        return Err(Ending::coded("unsupported", exit::UNSUPPORTED).saying(format!("{message}; remove --no-keep")));
    }

    let ready_to_print = async {
        let held = attempt(global, args, &locks, wait_timeout).await?;
        until_stdout_has_room().await;
        Ok::<_, Ending>(held)
    };

    let mut held = tokio::select! {
        biased;
        signal = signals.next_end() => {
            // Nobody knows the owner token, so a lock or a place in the queue would stay for its TTL.
            wait_timeout.bound_cleanup(locks.close()).await;
            return Err(Ending::interrupted(signal));
        }
        held = ready_to_print => held?,
    };

    match print(global, args, RenewerReport::Granted(GrantInfo::of(&held))) {
        Ok(ending) => {
            // Do not release or renew the lease: the script is responsible for it from here on.
            std::mem::forget(held);
            Ok(ending)
        }
        Err(print_failure) => {
            let released = held.release().await;
            locks.close().await;
            Err(not_taken(print_failure, released.err().map(Ending::from)))
        }
    }
}

/// Waits until stdout can take the grant. A blocked write would stop this process from handling signals and renewing
/// the lease.
async fn until_stdout_has_room() {
    let stdout = rustix::stdio::stdout();
    while rustix::event::poll(&mut [PollFd::new(&stdout, PollFlags::OUT)], Some(&Timespec::default())) == Ok(0) {
        clock::sleep(&BootClock, Duration::from_millis(20)).await;
    }
}

/// Runs in the parent process: waits for the renewer's report and prints it.
fn await_renewer(global: &Global, args: &Acquire, channel: &Channel) -> Ending {
    let report = match receive_report(channel) {
        Ok(Some(kept)) => kept,
        Ok(None) => return Ending::internal("the renewer process ended before it acquired the lock"),
        Err(error) => return Ending::internal(format!("cannot read the reply of the renewer process: {error}")),
    };

    match print(global, args, report) {
        Ok(ending) => {
            // The script has the owner token now. Without this message, the renewer releases the lock.
            let _ = channel.send(&Taken, &[]);
            ending
        }
        Err(print_failure) => {
            channel.hang_up();
            match receive_report(channel) {
                Ok(Some(RenewerReport::Failed(release))) => not_taken(print_failure, Some(release)),
                _ => not_taken(print_failure, None),
            }
        }
    }
}

/// The renewer's next message; `None` if the renewer has ended.
fn receive_report(channel: &Channel) -> io::Result<Option<RenewerReport>> {
    loop {
        match channel.receive::<RenewerReport>() {
            Ok(kept) => return Ok(kept.map(|(kept, _)| kept)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let _ = rustix::event::poll(&mut [PollFd::new(channel, PollFlags::IN)], None);
            }
            Err(error) => return Err(error),
        }
    }
}

/// The ending for an owner token that this process could not print. It adds the result of the release to the message.
fn not_taken(print_failure: Ending, release: Option<Ending>) -> Ending {
    let release = release.map_or_else(
        || "the lock is released".to_owned(),
        |failed| failed.message.unwrap_or_else(|| "the lock could not be released".to_owned()),
    );
    Ending { message: print_failure.message.map(|message| format!("{message}; {release}")), ..print_failure }
}

/// Prints the grant for the script. Fails if it cannot write to stdout, or no process reads it.
fn print(global: &Global, args: &Acquire, report: RenewerReport) -> Result<Ending, Ending> {
    let grant = match report {
        RenewerReport::Granted(grant) => grant,
        RenewerReport::Failed(ending) => return Ok(ending),
    };
    let fences = if args.fenced { grant.promised_fences() } else { &grant.fences };
    let text = if global.json { in_json(args, &grant, fences) } else { in_lines(&grant, fences) };
    stdout::hand_over(&text)?;
    Ok(Ending::answered())
}

/// Formats a line for each lock: owner token, fence, slots. It omits missing values at the end of a line.
fn in_lines(grant: &GrantInfo, fences: &[u64]) -> String {
    let slots = grant.slots.iter().map(u32::to_string).collect::<Vec<_>>().join(",");
    let line = |(number, owner): (usize, &String)| {
        let fence = fences.get(number).map(u64::to_string);
        match (fence, &*slots) {
            (None, "") => format!("{owner}\n"),
            (Some(fence), "") => format!("{owner} {fence}\n"),
            (fence, slots) => format!("{owner} {} {slots}\n", fence.unwrap_or_else(|| "-".to_owned())),
        }
    };
    grant.owners.iter().enumerate().map(line).collect()
}

/// Formats the grant as one JSON object, or for several locks as a list of objects with their names.
fn in_json(args: &Acquire, grant: &GrantInfo, fences: &[u64]) -> String {
    let entry = |number: usize| {
        let fence = fences.get(number);
        serde_json::json!({ "owner": grant.owners[number], "fence": fence, "fence_str": fence.map(u64::to_string) })
    };

    let value = match &args.wanted.names[..] {
        [_] => {
            let mut granted = entry(0);
            if !grant.slots.is_empty() {
                granted["slots"] = grant.slots.as_slice().into();
            }
            granted
        }
        names => {
            let named = names.iter().enumerate().map(|(number, name)| {
                let mut granted = entry(number);
                granted["name"] = name.as_str().into();
                granted
            });
            named.collect()
        }
    };

    format!("{value}\n")
}

/// Whether stdout is `/dev/null`. This includes a closed stdout, which Rust's runtime replaces with `/dev/null` before
/// `main`.
fn stdout_leads_nowhere() -> bool {
    let null = rustix::fs::stat("/dev/null").map(|null| null.st_rdev);
    rustix::fs::fstat(rustix::stdio::stdout()).is_ok_and(|stdout| Ok(stdout.st_rdev) == null)
}
