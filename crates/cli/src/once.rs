//! `fencepost once`: runs the command unless it was run for this key, and says what it said then.

use std::{
    io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    pin::pin,
    time::Duration,
};

use fencepost::{
    Efficiency, LockName,
    cell::MAX_CELL_BYTES,
    claim::Mode,
    clock::{BootClock, Clock},
    once::{Begun, Kept, NotKept, OnceGuard, Refusal},
};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::{
    arguments::{Global, Once as Verb},
    display,
    exit::{self, Ending},
    guardian::Job,
    held::AnyLease,
    readable::Readable,
    supervisor::{End, Outcome, Supervisor},
    take::{WaitingTime, on_terms},
};

/// How long the reader of stdout has for the rest of the output, after a signal has ended the command.
const LAST_OUTPUT: Duration = Duration::from_secs(2);

/// What a run leaves for those who ask again.
#[derive(Debug, Serialize, Deserialize)]
struct Printed {
    exit_code: u8,
    stdout: Stdout,
}

/// What the command wrote to stdout.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Stdout {
    Text(String),
    /// What is no UTF-8, in hexadecimal digits.
    Hex(String),
}

/// Carries the verb out.
pub(crate) fn once(global: &Global, verb: &Verb) -> Ending {
    let waiting_time = WaitingTime::begin(verb.taking.wait);
    // Told to the command as the lock that it runs under.
    let lock = match LockName::new(format!("once/{}", verb.key)) {
        Ok(lock) => [lock],
        Err(error) => return error.into(),
    };
    let (reader, writer) = match io::pipe() {
        Ok(pipe) => pipe,
        Err(error) => return no_pipe(error),
    };
    let (mode, stdout) = (Mode::Exclusive, Some(writer.as_fd()));
    let (taking, guarded) = (&verb.taking, &verb.guarded);
    let job = Job { global, names: &lock, mode, taking, guarded, min_hold: Duration::ZERO, stdout };
    job.supervise(async |supervisor| {
        let reader = OwnedFd::from(reader.try_clone().map_err(no_pipe)?);
        rustix::io::ioctl_fionbio(&reader, true).map_err(|error| no_pipe(error.into()))?;
        let reader = Readable::new(reader).map_err(no_pipe)?;
        Asked { verb, supervisor, waiting_time, reader }.ask().await
    })
}

/// One call for one key.
struct Asked<'a> {
    verb: &'a Verb,
    supervisor: &'a Supervisor<'a>,
    waiting_time: WaitingTime,
    reader: Readable,
}

impl Asked<'_> {
    async fn ask(&self) -> Result<Ending, Ending> {
        let locks = self.supervisor.open(self.waiting_time).await?;
        let once = locks.once(self.verb.key.as_str()).keep_for(self.verb.keep.get()).fingerprint(self.verb.payload());
        let once = if self.verb.again { once.again() } else { once };
        let once = on_terms!(once, &self.verb.taking, self.waiting_time);
        let begun = self.supervisor.unless_interrupted(self.waiting_time.bound(once.begin::<Printed>())).await;
        let waited = self.waiting_time.spent();
        if matches!(begun, Ok(Ok(Begun::Refused(_)) | Err(_)) | Err(_)) {
            self.waiting_time.part(locks.close()).await;
        }
        let ending = match begun {
            Ok(Ok(Begun::Ours(guard))) => self.run(*guard).await,
            Ok(Ok(Begun::Repeated(kept))) => self.repeat(&kept).await?,
            Ok(Ok(Begun::Refused(refusal))) => self.refused(&refusal),
            Ok(Err(error)) => error.into(),
            Err(interrupted) => interrupted,
        };
        Ok(Ending { waited_ms: Some(exit::millis(waited)), ..ending })
    }

    async fn repeat(&self, kept: &Kept<Printed>) -> Result<Ending, Ending> {
        let key = &self.verb.key;
        self.supervisor.unless_interrupted(print_all(&kept.value.stdout.bytes()?)).await??;
        if self.supervisor.job.global.verbose > 0 {
            let (by, ago) = (display::claimant(&kept.by), display::age(kept.at_unix_ms));
            exit::say(&format!("{key} was run by {by} {ago} ago"));
        }
        let repeated = Ending::coded("repeated", kept.value.exit_code);
        Ok(match kept.value.exit_code {
            0 => repeated,
            code => repeated
                .saying(format!("the command for {key} failed earlier with exit code {code}; --again runs it again")),
        })
    }

    fn refused(&self, refusal: &Refusal) -> Ending {
        let key = &self.verb.key;
        match refusal {
            Refusal::InProgress(_) => {
                Ending::coded("busy", self.verb.guarded.busy_code).saying(format!("busy: {key}: {refusal}"))
            }
            Refusal::OtherPayload => {
                let said = format!(
                    "{key} was used with another command or --fingerprint; nothing was run, so use a new key for new \
                     work"
                );
                Ending::coded("other_payload", exit::NOT_THE_SAME).saying(said)
            }
            Refusal::ResultNotKept { by, at_unix_ms } => {
                let (by, ago) = (display::claimant(by), display::age(*at_unix_ms));
                let said = format!(
                    "{key} was run by {by} {ago} ago, but its output was too long to store; --again runs it again"
                );
                Ending::coded("result_not_kept", exit::NOT_THE_SAME).saying(said)
            }
        }
    }

    /// The command, with what it prints passed on as it comes.
    async fn run(&self, guard: OnceGuard<Efficiency>) -> Ending {
        let began = BootClock.now();
        let mut output = Output::default();
        let Outcome { ending, end, by_our_signal } = match self.run_and_copy(&guard, &mut output).await {
            Ok(outcome) => outcome,
            Err(ending) => {
                // If the command still runs, the guardian ends it when this process ends.
                guard.leave().await;
                return ending;
            }
        };
        let held = BootClock.now().since(began);
        let ending = match output.failure {
            Some(why) if ending.exit_code == 0 => why.adding("the command itself succeeded"),
            Some(why) => ending.adding(why.message.unwrap_or_default()),
            None => ending,
        };
        let ending = ending.with_fences(self.supervisor.job.names, &guard.lease().told().fences);
        let ending = Ending { held_ms: Some(exit::millis(held)), ..ending };
        let result = match end {
            End::Code(code) if !by_our_signal && (code == 0 || !self.verb.retry_failed) => code,
            _ => {
                guard.leave().await;
                return ending;
            }
        };
        let printed = Printed { exit_code: result, stdout: Stdout::of(output.kept) };
        let Some(kept) = self.until_second_signal(guard.keep(&printed)).await else {
            return ending.adding("the result may not be stored, so a later call may run the command again");
        };
        match kept {
            Ok(()) => ending,
            Err(NotKept::Unfit(_)) => ending.adding(format!(
                "the store keeps no output of more than {} KiB, so later calls with this key return 65",
                MAX_CELL_BYTES / 1024
            )),
            Err(why) => ending.adding(why),
        }
    }

    /// Waits for `storing` until the second signal. A service manager sends only one, and the result would be lost.
    async fn until_second_signal<T>(&self, storing: impl Future<Output = T>) -> Option<T> {
        let mut storing = pin!(storing);
        if let Ok(stored) = self.supervisor.unless_interrupted(&mut storing).await {
            return Some(stored);
        }
        if !self.supervisor.job.global.quiet {
            exit::say("the command's result may not be stored yet; another signal ends the wait for the store");
        }
        self.supervisor.unless_interrupted(storing).await.ok()
    }

    /// Copies the output concurrently: the guardian must get renewals, losses and signals even if nobody reads stdout.
    async fn run_and_copy(&self, guard: &OnceGuard<Efficiency>, output: &mut Output) -> Result<Outcome, Ending> {
        let ended = Notify::new();
        let mut copying = pin!(async {
            loop {
                tokio::select! {
                    biased;
                    () = ended.notified() => break,
                    chunk = self.reader.read(chunk) => output.pass_on(chunk.map_err(no_pipe)?).await,
                }
            }
            // Nothing of the command runs any more, so that what is in the pipe is all there is.
            while let Ok(chunk) = chunk(self.reader.as_fd()) {
                output.pass_on(chunk).await;
            }
            Ok::<_, Ending>(())
        });
        let outcome = tokio::select! {
            outcome = self.supervisor.run(guard.lease(), None) => outcome,
            Err(ending) = &mut copying => return Err(ending),
        };
        ended.notify_one();
        if outcome.by_our_signal {
            let _ = tokio::time::timeout(LAST_OUTPUT, copying).await; // the result is not kept anyway
        } else {
            self.supervisor.unless_interrupted(copying).await??;
        }
        Ok(outcome)
    }
}

/// What there is to read, if anything. Without waiting.
fn chunk(pipe: BorrowedFd<'_>) -> io::Result<Vec<u8>> {
    let mut chunk = vec![0; 64 * 1024];
    match rustix::io::read(pipe, &mut chunk)? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        length => {
            chunk.truncate(length);
            Ok(chunk)
        }
    }
}

/// What the command has printed.
#[derive(Default)]
struct Output {
    /// Up to a little more than the store can keep: enough to know that it cannot.
    kept: Vec<u8>,
    /// Why this process could not print it. The command goes on all the same, since its result is for those who ask again.
    failure: Option<Ending>,
}

impl Output {
    async fn pass_on(&mut self, chunk: Vec<u8>) {
        let room = (MAX_CELL_BYTES + 1).saturating_sub(self.kept.len());
        self.kept.extend(chunk.iter().take(room));
        if self.failure.is_none() {
            self.failure = print_all(&chunk).await.err();
        }
    }
}

/// Writes to stdout on a thread of its own: a reader that is slow must not hold up the renewal of the lease.
async fn print_all(bytes: &[u8]) -> Result<(), Ending> {
    let bytes = bytes.to_vec();
    let written = tokio::task::spawn_blocking(move || crate::write(&bytes)).await;
    let failed = |error| Err(Ending::internal(format!("cannot write to stdout: {error}")));
    written.unwrap_or_else(failed).map(drop)
}

impl Stdout {
    fn of(bytes: Vec<u8>) -> Self {
        String::from_utf8(bytes).map_or_else(
            |error| Self::Hex(error.as_bytes().iter().map(|byte| format!("{byte:02x}")).collect()),
            Self::Text,
        )
    }

    fn bytes(&self) -> Result<Vec<u8>, Ending> {
        let digits = match self {
            Self::Text(text) => return Ok(text.as_bytes().to_vec()),
            Self::Hex(digits) => digits.as_bytes(),
        };
        let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
        let bytes: Option<Vec<u8>> = digits.chunks(2).map(byte).collect();
        bytes.ok_or_else(|| Ending::internal("the stored output cannot be read"))
    }
}

fn no_pipe(error: io::Error) -> Ending {
    Ending::internal(format!("cannot read from a pipe: {error}"))
}
