//! `fencepost once`: runs the command once for a key. Later calls repeat its output and its exit code.
//!
//! # Design
//!
//! **Background work that fails is stored with its exit code, even with `--retry-failed`.** The command has succeeded,
//! so it must not run again, and each later call must fail like the first. Rejected: storing 0, after which a caller's
//! retry would hide a lost upload.

mod output;

use std::{
    ffi::{OsStr, OsString},
    io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::ffi::{OsStrExt, OsStringExt},
    },
    pin::pin,
    time::Duration,
};

use clap::Args;
use fencepost::{
    Efficiency, ErrorKind, LockName, Ttl,
    any::AnyWatcher,
    cell::MAX_CELL_BYTES,
    claim::Mode,
    claim::Release,
    clock::{BootClock, Clock},
    once::{Begun, Kept, NotKept, OnceGuard, Refusal},
};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use self::output::{Output, print_all};
use crate::{
    acquiring::{connection, grant_info::GrantInfo, long_wait::LongWait, request, wait_timeout::WaitTimeout},
    arguments::{
        CommandFlags, Global, LeaseFlags,
        values::{key, retention},
    },
    os::watched_fd::WatchedFd,
    output::{
        display,
        exit::{self, Ending},
    },
    running::{
        drain,
        guardian::LockedCommand,
        supervisor::{End, Outcome, Supervisor},
    },
};

#[derive(Debug, Args)]
pub(crate) struct Once {
    /// What identifies this piece of work, such as invoice/42/2026-11
    ///
    /// Calls with the same key share one result, so include whatever tells two pieces of work apart, such as the
    /// customer. The key can be up to 507 bytes long. While the command runs, `fencepost` holds the lock once/KEY.
    #[arg(value_parser = key)]
    pub(crate) key: LockName,
    /// How long to remember the result
    ///
    /// The time counts from the command's end. Afterwards, a call with the same key runs the command again, so choose a
    /// time that outlasts your latest retry.
    #[arg(long, value_name = "SPAN", value_parser = retention, default_value = "24h")]
    pub(crate) keep: Ttl,
    /// Recognise a repeat by this text
    ///
    /// To catch a key that is reused by mistake, `once` compares the command and its arguments with those of the first
    /// call, and exits with 65 if they differ. If yours differ between retries, for example in a temporary path, give a
    /// text to compare instead.
    #[arg(long, value_name = "TEXT")]
    fingerprint: Option<OsString>,
    /// Let the next call try again if the command fails
    ///
    /// By default, a failure is remembered and replayed just like a success. Use this flag if the command is safe to
    /// repeat. A command that has succeeded is not repeated, even if its background work then fails.
    #[arg(long)]
    pub(crate) retry_failed: bool,
    /// Run the command even though it has run before
    ///
    /// Use this to redo the work on purpose. It forgets the earlier result, but only if that belongs to the same
    /// command or --fingerprint.
    #[arg(long)]
    pub(crate) again: bool,
    #[command(flatten)]
    pub(crate) lease_flags: LeaseFlags,
    #[command(flatten)]
    pub(crate) command_flags: CommandFlags,
}

impl Once {
    /// The fingerprint of the work: `--fingerprint`, or else the command. Zero bytes separate the arguments, which
    /// cannot contain one.
    pub(crate) fn payload(&self) -> Vec<u8> {
        match &self.fingerprint {
            Some(stated) => stated.as_bytes().to_vec(),
            None => self.command_flags.command.join(OsStr::new("\0")).into_vec(),
        }
    }

    pub(crate) fn refusal(&self) -> Option<String> {
        self.command_flags.refusal(&self.lease_flags).or_else(|| self.lease_flags.refusal())
    }
}

/// How long the reader of stdout has for the rest of the output, after a signal.
const LAST_OUTPUT: Duration = Duration::from_secs(2);

/// The result of a run, which the store keeps for later calls.
#[derive(Debug, Serialize, Deserialize)]
struct Printed {
    exit_code: u8,
    stdout: Stdout,
    /// Why `exit_code` is not 0 although the command has succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    failed_work: Option<String>,
}

/// The command's stdout.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Stdout {
    Text(String),
    /// Output that is not UTF-8, or that JSON's escapes would make even longer, in hexadecimal digits.
    Hex(String),
}

/// Runs `fencepost once`.
pub(crate) fn once(global: &Global, args: &Once) -> Ending {
    let wait_timeout = WaitTimeout::begin(args.lease_flags.wait);
    // The command finds this name in `FENCEPOST_LOCK`.
    let lock = [args.key.of_kind("once")];
    let (reader, writer) = match io::pipe() {
        Ok(pipe) => pipe,
        Err(error) => return no_pipe(error),
    };
    let stdout = Some(writer.as_fd());
    let locked = LockedCommand { stdout, ..LockedCommand::new(global, &lock, &args.lease_flags, &args.command_flags) };
    let ending = locked.supervise(async |supervisor| {
        let reader = OwnedFd::from(reader.try_clone().map_err(no_pipe)?);
        rustix::io::ioctl_fionbio(&reader, true).map_err(|error| no_pipe(error.into()))?;
        let reader = WatchedFd::new(reader).map_err(no_pipe)?;
        Invocation { args, supervisor, wait_timeout, reader }.execute().await
    });
    drop(writer);
    drain::leave_behind(reader);
    ending
}

/// One call for one key.
struct Invocation<'a> {
    args: &'a Once,
    supervisor: &'a Supervisor<'a>,
    wait_timeout: WaitTimeout,
    reader: WatchedFd,
}

impl Invocation<'_> {
    async fn execute(&self) -> Result<Ending, Ending> {
        let locks = self.supervisor.open(self.wait_timeout).await?;
        let once = locks.once(self.args.key.as_str()).keep_for(self.args.keep.get()).fingerprint(self.args.payload());
        let once = if self.args.again { once.again() } else { once };
        let once = once.with(request::options(&self.args.lease_flags, self.wait_timeout));
        let LockedCommand { global, names, .. } = &self.supervisor.locked;
        let beginning = once.begin::<Printed>();
        let beginning =
            request::await_unless_nested(global, &locks, names, Mode::Exclusive, self.wait_timeout, beginning);
        let beginning = LongWait::new(global, &locks, names).beside(beginning);
        let begun = self.supervisor.unless_interrupted(beginning).await;
        let waited = self.wait_timeout.spent();
        if matches!(begun, Ok(Ok(Begun::Refused(_)) | Err(_)) | Err(_)) {
            self.wait_timeout.bound_cleanup(locks.close()).await;
        }

        let ending = match begun {
            Ok(Ok(Begun::Ours(guard))) => self.run(*guard).await,
            Ok(Ok(Begun::Repeated(kept))) => self.repeat(&kept).await?,
            Ok(Ok(Begun::Refused(refusal))) => self.refused(&refusal),
            Ok(Err(error)) => error.into(),
            Err(interrupted) => interrupted,
        };
        let _ = self.supervisor.unless_interrupted(connection::close_for_cleanup(&locks)).await; // the command's own ending counts
        Ok(Ending { waited_ms: Some(exit::millis(waited)), ..ending })
    }

    async fn repeat(&self, kept: &Kept<Printed>) -> Result<Ending, Ending> {
        let key = &self.args.key;
        self.supervisor.unless_interrupted(print_all(kept.value.stdout.bytes()?)).await??;
        if self.supervisor.locked.global.verbose > 0 {
            let by = display::claimant(&kept.by);
            let ago = display::age(kept.at_unix_ms);
            exit::say(&format!("{key} was run by {by} {ago} ago"));
        }
        let repeated = Ending::coded("repeated", kept.value.exit_code);
        Ok(match (kept.value.exit_code, &kept.value.failed_work) {
            (0, _) => repeated,
            (_, Some(failure)) => repeated.despite_quiet().saying(format!(
                "the command for {key} succeeded earlier, so it was not run again; {}; check that work, and \
                 pass --again only if the whole command should run again",
                display::harmless(failure)
            )),
            (code, None) => repeated.saying(format!(
                "the command for {key} failed earlier with exit code {code}; pass --again to run it again"
            )),
        })
    }

    fn refused(&self, refusal: &Refusal) -> Ending {
        let key = &self.args.key;
        match refusal {
            Refusal::InProgress(_) => {
                Ending::coded("busy", self.args.command_flags.busy_code).saying(format!("busy: {key}: {refusal}"))
            }
            Refusal::OtherPayload => {
                let message = format!(
                    "{key} was used with another command or --fingerprint, so nothing was run; use a new key for new \
                     work"
                );
                Ending::coded("other_payload", exit::NOT_THE_SAME).saying(message)
            }
            Refusal::ResultNotKept { by, at_unix_ms } => {
                let by = display::claimant(by);
                let ago = display::age(*at_unix_ms);
                let message = format!(
                    "{key} was run by {by} {ago} ago, but its output was too long to store; pass --again to run it \
                     again"
                );
                Ending::coded("result_not_kept", exit::NOT_THE_SAME).saying(message)
            }
        }
    }

    /// Runs the command, prints its output as it comes, and keeps the result. A slow reader delays neither the guardian
    /// nor the store.
    async fn run(&self, guard: OnceGuard<Efficiency>) -> Ending {
        let began = BootClock.now();
        let watcher = AnyWatcher::of(guard.lease());
        let mut output = Output::new(&self.reader);
        let outcome = tokio::select! {
            outcome = self.supervisor.run(&watcher) => outcome,
            error = output.copy() => {
                // If the command still runs, the guardian ends it when this process ends.
                guard.leave().await;
                return no_pipe(error);
            }
        };

        let Outcome { ending, end, by_our_signal: mut must_end, cut_short, has_unfinished_work, failed_work, .. } =
            outcome;
        let held = BootClock.now().since(began);
        let fences = GrantInfo::of(&watcher).fences;
        let (stdout, printing) = output.finish();

        let is_complete = !cut_short && !has_unfinished_work;
        let ending = match end {
            End::Code(own_code) if is_complete && (own_code == 0 || !self.args.retry_failed) => {
                let printed = Printed { exit_code: ending.exit_code, stdout: Stdout::of(&stdout), failed_work };
                self.keep(guard, &printed, ending, &mut must_end).await
            }
            _ => {
                let found = guard.into_lease().release().await.ok(); // after an error, the drop repeats the release
                self.with_loss(ending, found).await
            }
        };

        let cut_off = |why: &str| Err(Ending::internal(format!("the output is cut off, because {why}")));
        let printed = if must_end {
            timeout(LAST_OUTPUT, printing)
                .await
                .unwrap_or_else(|_| cut_off("the reader of stdout did not take it in time"))
        } else {
            self.supervisor.unless_interrupted(printing).await.unwrap_or_else(|_| cut_off("fencepost got a signal"))
        };

        let ending = match printed {
            Ok(()) => ending,
            Err(why) if ending.exit_code == 0 => why.adding("the command itself succeeded").adding_any(ending.message),
            Err(why) => ending.adding_any(why.message),
        };
        let ending = ending.with_fences(&self.supervisor.locked.names, &fences);
        Ending { held_ms: Some(exit::millis(held)), ..ending }
    }

    /// Stores the result, and adds to `ending` if that may have failed. The first signal only sets `must_end`; the
    /// second one ends the wait. A service manager sends only one signal, and that signal must not lose the result.
    async fn keep(
        &self,
        guard: OnceGuard<Efficiency>,
        printed: &Printed,
        ending: Ending,
        must_end: &mut bool,
    ) -> Ending {
        let mut storing = pin!(guard.keep_and_report(printed));
        let mut stored = self.supervisor.unless_interrupted(&mut storing).await;
        if stored.is_err() {
            *must_end = true;
            if !self.supervisor.locked.global.quiet {
                exit::say("the command's result may not be stored yet; another signal ends the wait for the store");
            }
            stored = self.supervisor.unless_interrupted(storing).await;
        }

        let ending = self.with_loss(ending, stored.as_ref().ok().and_then(|(_, found)| *found)).await;
        let message = match stored.map(|(kept, _)| kept) {
            Ok(Ok(())) => return ending,
            // The output is printed already, so only the exit code can keep the caller from using it.
            Ok(Err(why @ NotKept::AnotherWas)) => {
                let message = format!("{why}; discard this output, and repeat the call to get that result");
                return Ending::coded("lost", exit::LOST).saying(message);
            }
            Ok(Err(NotKept::Unfit(error))) if error.kind() == ErrorKind::InvalidInput => format!(
                "the output takes more than {} KiB once it is encoded for the store, so later calls with this key \
                 return 65; have the command write long output to a file",
                MAX_CELL_BYTES / 1024
            ),
            Ok(Err(why)) => why.to_string(),
            Err(_) => "the result may not be stored, so a later call may run the command again".into(),
        };
        ending.adding(message)
    }

    /// Reports a loss that only the release has `found`.
    async fn with_loss(&self, ending: Ending, found: Option<Release>) -> Ending {
        match found {
            Some(found) => self.supervisor.with_late_loss(ending, found, None).await,
            None => ending,
        }
    }
}

impl Stdout {
    fn of(bytes: &[u8]) -> Self {
        // JSON writes a control character as six bytes, and puts quotes around either form.
        let is_shorter = |text: &&str| serde_json::to_vec(text).is_ok_and(|json| json.len() <= 2 * text.len() + 2);
        match str::from_utf8(bytes).ok().filter(is_shorter) {
            Some(text) => Self::Text(text.to_owned()),
            None => Self::Hex(hex::encode(bytes)),
        }
    }

    fn bytes(&self) -> Result<Vec<u8>, Ending> {
        match self {
            Self::Text(text) => Ok(text.as_bytes().to_vec()),
            Self::Hex(digits) => hex::decode(digits).map_err(|_| Ending::internal("the stored output cannot be read")),
        }
    }
}

fn no_pipe(error: io::Error) -> Ending {
    Ending::internal(format!("cannot read from a pipe: {error}"))
}
