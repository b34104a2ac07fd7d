//! The loop of a job that times itself. The command `fencepost cron`, Rust and Python share it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost_core::{
    backoff::Backoff,
    claim::{Attempt, LossReason},
    clock::{self, BootClock, Clock, Moment, instant, wall_unix_ms},
    error::{Error, ErrorKind},
    limits::Wait,
    purpose::Purpose,
};

use super::{
    call::{ScheduledCall, TickBegun},
    decision::{Arrival, Decision, Look, TickState},
    scheduled::Scheduled,
    settings::Settings,
    turn::TickTurn,
};
use crate::{
    jobs::{Jobs, is_refusal},
    lease::{Hold, Lease},
};

/// A sleep reads the time of day this often, since somebody can set the clock.
const READ_CLOCK_EVERY: Duration = Duration::from_secs(10);
/// How long a host whose last run has failed lets the others go first. Otherwise a broken host with the earliest clock
/// would take every tick and attempt.
pub(super) const HEAD_START: Duration = Duration::from_secs(1);

/// The timer behind [`Scheduled::run_forever`], for writing your own loop when the work is not a future.
///
/// Call [`next`](Timer::next) repeatedly, and do the work each time it returns. If ticks pass during a long run, an
/// outage or a restart, the timer catches up on the latest one only. After a failed run, it gives other hosts a head
/// start of up to a second until one of its own runs succeeds, so that a broken host cannot take every tick.
#[derive(Clone, Debug)]
pub struct Timer {
    started_unix_ms: u64,
    /// The timer's start, or the last tick that it has dealt with.
    passed_unix_ms: u64,
    /// Whether it has dealt with no tick yet.
    is_starting: bool,
    /// Whether it has noted its schedule in the job's record. A tick can come before that.
    has_loaded: bool,
    /// The tick that no host had begun when this timer started too late for it.
    missed_unix_ms: Option<u64>,
    /// The last tick that this host has refused. A request to run it again is left to the others.
    refused_unix_ms: Option<u64>,
    /// Whether the last run on this host has failed. The turns of this timer set it.
    has_failed: Arc<AtomicBool>,
    has_real_head_start: bool,
    /// The end of the warnings about skipped ticks.
    advice: String,
}

/// A run that this host has to make, returned by [`Timer::next`].
///
/// Do the work, and [`finish`](TickTurn::finish) the turn before you release the lock.
#[derive(Debug)]
#[non_exhaustive]
#[must_use = "without `finish`, the attempt counts as vanished"]
pub struct DueRun<P, H> {
    /// The lease on the job's lock.
    pub lease: Lease<P, H>,
    /// The attempt that you are making.
    pub turn: TickTurn,
    /// When the lease was acquired, on the client's clock. Any retry pause came after that.
    pub acquired_at: Moment,
}

impl Timer {
    /// Creates a timer that is responsible for the ticks from `unix_ms` on, in milliseconds since 1970.
    ///
    /// Read that time before you connect to the store, so that an outage at startup does not make you miss a tick.
    pub fn starting_at(unix_ms: u64) -> Self {
        Self {
            started_unix_ms: unix_ms,
            passed_unix_ms: unix_ms,
            is_starting: true,
            has_loaded: false,
            missed_unix_ms: None,
            refused_unix_ms: None,
            has_failed: Arc::default(),
            has_real_head_start: false,
            advice: String::new(),
        }
    }

    /// For `fencepost cron`: adds a cure to the warnings about skipped ticks.
    #[doc(hidden)]
    pub fn advising(self, advice: &'static str) -> Self {
        Self { advice: format!("; {advice}"), ..self }
    }

    /// Measures the head start of other hosts in real time. The Python package needs that, since the clock of its
    /// users' tests stands still.
    #[doc(hidden)]
    pub fn with_real_head_start(self) -> Self {
        Self { has_real_head_start: true, ..self }
    }

    /// Waits until it is this host's turn to run the job.
    ///
    /// You supply `acquire`, which must take the lock with the job's name within the wait timeout that it is given. The
    /// timer waits out outages and other hosts' runs regardless of the job's [`wait`](Scheduled::wait), and logs a
    /// warning for any tick that it has to skip.
    ///
    /// # Errors
    /// Returns the errors of [`Scheduled::call`] and [`ScheduledCall::begin`] that waiting cannot fix, such as a
    /// missing permission or a closed client. You can call it again afterwards. If this host refuses the job because of
    /// its time zone, that is an error only at the start. Later it is logged, and the timer skips the tick.
    ///
    /// # Cancel safety
    /// The same as for [`ScheduledCall::begin`]. The next call continues with the same tick.
    pub async fn next<P: Purpose, H: Hold, F>(
        &mut self,
        job: &Scheduled<P>,
        mut acquire: impl FnMut(Wait) -> F,
    ) -> Result<DueRun<P, H>, Error>
    where
        F: Future<Output = Result<Attempt<Lease<P, H>>, Error>>,
    {
        job.check()?;
        let settings = Settings { wait: None, ..job.settings.clone() };
        let mut outage = None;

        loop {
            let call = tokio::select! {
                biased;
                error = settings.client.closing() => return Err(error),
                call = self.await_tick(&settings) => call?,
            };
            let tick = call.tick_unix_ms();

            let begun = match call.begin(&mut acquire).await {
                Ok(begun) => begun,
                Err(error) if is_temporary(&error) => {
                    let backoff = outage.get_or_insert_with(|| {
                        tracing::warn!("{error}; the timer of {:?} will try again", settings.name);
                        Backoff::new(Duration::from_millis(250), Duration::from_secs(2))
                    });
                    clock::sleep(&*settings.client.clock, backoff.pause()).await;
                    continue;
                }
                Err(error) => {
                    self.tolerate(error)?;
                    self.move_past(&settings, tick);
                    self.refused_unix_ms = Some(tick);
                    continue;
                }
            };

            outage = None;
            self.move_past(&settings, tick);

            match begun {
                TickBegun::Ours { lease, turn, acquired_at } => {
                    return Ok(DueRun { lease, turn: turn.reporting_to(self.has_failed.clone()), acquired_at });
                }
                TickBegun::Busy { contention, tick_has_begun: false } => {
                    let holder =
                        contention.holder.map_or("another client".into(), |holder| holder.claimant.to_string());
                    let (name, tick) = (&settings.name, instant(tick));
                    tracing::warn!(
                        "{name:?} skips the tick {tick}, because {holder} held its lock until the next tick was due{}",
                        self.advice
                    );
                }
                TickBegun::Busy { .. } | TickBegun::Skipped(_) => {}
            }
        }
    }

    /// Sleeps until the latest tick may need this host, or somebody asks for a tick to run again.
    async fn await_tick(&mut self, settings: &Settings) -> Result<ScheduledCall, Error> {
        let clock = &*settings.client.clock;
        loop {
            let now = wall_unix_ms(clock);
            // A clock that was ahead must not stop the job. The tick log prevents repeats.
            self.passed_unix_ms = self.passed_unix_ms.min(now);

            let ticks @ (latest, next) = settings.ticks_around(now)?;
            let arrival = self.arrival(settings, latest);
            let mut look = match arrival {
                Arrival::Before => Look::at(TickState::Unknown), // the call reads the tick log
                Arrival::Again if self.has_loaded => settings.look(latest).await,
                _ => match settings.load_and_look(latest, Some(self.started_unix_ms)).await {
                    Ok((look, _)) => look,
                    Err(error) => self.tolerate(error).map(|()| Look::at(TickState::Settled))?,
                },
            };
            // The tick log alone doesn't show that a job's very first tick was missed.
            if look.state == TickState::Unexpected && self.missed_unix_ms == Some(latest) {
                look.state = TickState::Expected;
            }
            self.has_loaded |= look.state != TickState::Unknown;
            Jobs { client: settings.client.clone() }.report(&settings.name);
            if let Some(warning) = settings.missed_tick_warning(arrival, look.state, latest) {
                tracing::warn!("{warning}");
                self.missed_unix_ms = Some(latest);
                self.is_starting = false; // so that the next look does not warn again
            }

            let decision = settings.decide(arrival, look.state, ticks);
            let decision = look.awaiting_requests(decision, Duration::from_millis(next - now));
            let until = match (decision, look.requested_tick.filter(|tick| Some(*tick) != self.refused_unix_ms)) {
                (Decision::Run | Decision::StandBy, _) => {
                    self.let_others_go_first(clock, next).await;
                    return Ok(ScheduledCall::new(settings.clone(), latest));
                }
                (_, Some(tick)) => return Ok(ScheduledCall::again(settings.clone(), tick, None)),
                (Decision::Wait(pause), None) => now + pause.as_millis() as u64,
                (Decision::Skip, None) => next,
            };

            // The sleep also ends if somebody sets the clock back to before `now`.
            while let Some(time) = Some(wall_unix_ms(clock)).filter(|time| (now..until).contains(time)) {
                clock::sleep(clock, Duration::from_millis(until - time).min(READ_CLOCK_EVERY)).await;
            }
        }
    }

    /// Logs the refusal of a job that this host had accepted, and returns any other error. Another host has changed the
    /// job's zone, and the rollout of that change must not end the programs that it is about to replace.
    fn tolerate(&self, error: Error) -> Result<(), Error> {
        let was_accepted = self.has_loaded || !self.is_starting;
        if !was_accepted || !is_refusal(&error) {
            return Err(error);
        }
        tracing::error!("{error}");
        Ok(())
    }

    fn arrival(&self, settings: &Settings, tick_unix_ms: u64) -> Arrival {
        if tick_unix_ms > self.passed_unix_ms {
            Arrival::Before
        } else if self.is_starting {
            settings.arrival_after(tick_unix_ms, self.passed_unix_ms)
        } else {
            Arrival::Again
        }
    }

    async fn let_others_go_first(&self, clock: &dyn Clock, next_unix_ms: u64) {
        if self.has_failed.load(Relaxed) {
            let until_next = Duration::from_millis(next_unix_ms.saturating_sub(wall_unix_ms(clock)));
            let clock: &dyn Clock = if self.has_real_head_start { &BootClock } else { clock };
            clock::sleep(clock, HEAD_START.min(until_next / 4)).await;
        }
    }

    fn move_past(&mut self, settings: &Settings, tick_unix_ms: u64) {
        if let Some(first) = settings.schedule.next_tick(self.passed_unix_ms).filter(|first| *first < tick_unix_ms) {
            tracing::warn!(
                "this host has left out the ticks of {:?} from {} and continues with {}, because a run, an outage or a \
                 pause lasted that long{}",
                settings.name,
                instant(first),
                instant(tick_unix_ms),
                self.advice
            );
        }
        self.passed_unix_ms = self.passed_unix_ms.max(tick_unix_ms);
        self.is_starting = false;
    }
}

fn is_temporary(error: &Error) -> bool {
    match error.kind() {
        ErrorKind::Closed => false,
        ErrorKind::LateGrant => true,
        ErrorKind::Lost(reason) => reason != LossReason::Closed,
        _ => error.is_worth_waiting_out(),
    }
}
