//! The calendar of a job: a cron expression in a time zone. It knows no store.
//!
//! The crate `croner` parses the expression and finds its ticks. `dialect` rewrites the spellings of other timers for
//! it, and `zone` supplies the rules of the time zone.

mod dialect;
mod zone;

use std::{env, fmt, sync::Arc, time::Duration};

use croner::{
    Cron, CronError,
    parser::{CronParser, FixedTimeRule},
};
use fencepost_core::{
    clock::instant,
    error::{Error, ErrorKind, Operation},
};

use self::{
    dialect::{FIELDS, Field},
    zone::{Zone, Zoned},
};

const MAX_EXPRESSION_BYTES: usize = 512;
/// How early a timer may fire, in milliseconds.
const MAX_EARLY_MS: u64 = 10_000;
/// How late the run of a tick may start by default, unless that is more than half the time to the next tick.
const USUAL_DELAY_MS: u64 = 5 * 60_000;
/// By default, a shorter delay is not worth a warning, however close the ticks are.
const MIN_LATENESS_MS: u64 = 30_000;
/// The start of 2000, in milliseconds since 1970. Each possible day has come since then.
const LONG_AGO_MS: u64 = 946_684_800_000;
/// Ticks are compared at this many instants, which cover a year and are 25 hours apart so that each hour has its turn.
const SAMPLES: u64 = 366;
const SAMPLE_STEP_MS: u64 = 25 * 3_600_000;

/// A cron expression in a time zone, which says when a [`Scheduled`](crate::scheduler::Scheduled) job is due.
///
/// The instants that match the expression are called its *ticks*.
///
/// # Examples
///
/// ```
/// use fencepost::{clock::instant, scheduler::Schedule};
///
/// let nightly = Schedule::new("0 3 * * MON-FRI", "Europe/Berlin")?;
/// let saturday_noon = 1_767_441_600_000;
/// assert_eq!(nightly.latest_tick(saturday_noon).map(instant).as_deref(), Some("2026-01-02T02:00:00Z"));
/// assert_eq!(nightly.next_tick(saturday_noon).map(instant).as_deref(), Some("2026-01-05T02:00:00Z"));
/// # Ok::<(), fencepost::Error>(())
/// ```
///
/// # Syntax
///
/// The five fields are those of [crontab(5)](https://man7.org/linux/man-pages/man5/crontab.5.html): minute, hour, day
/// of the month, month and day of the week. You can put a sixth field for the second in front of them, or use a
/// shorthand such as `@daily`. To combine several expressions, separate them with `;`. A leading `CRON_TZ=ZONE`
/// overrides the time zone.
///
/// Spring and Quartz use six fields too, but read the days differently. An expression with six fields is therefore
/// refused if its days depend on who reads it, and the error gives you the spelling for each meaning.
///
/// # Daylight saving time
///
/// A job with a fixed time of day runs once even on a day when the clocks change. If its time is skipped, it runs right
/// after the gap, and if its time occurs twice, it runs the first time. An expression whose minute or hour begins with
/// `*` simply follows the clock.
#[derive(Clone)]
pub struct Schedule {
    expression: String,
    /// One for each of its expressions.
    crons: Arc<[Cron]>,
    zone: Zone,
    /// Whether the zone is merely that of the host, so that nobody has chosen it for this job.
    is_zone_implied: bool,
}

impl Schedule {
    /// Parses a cron expression in a time zone such as `Europe/Berlin`, `UTC` or `+08:00`.
    ///
    /// This works even on a host that has no time zone database.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidInput`] if the zone is unknown, or if the expression is not valid, never matches,
    /// has more than 512 bytes, or has six fields and other days in Spring or Quartz.
    pub fn new(expression: &str, time_zone: &str) -> Result<Self, Error> {
        Self::lenient(expression, time_zone)?.unambiguous()
    }

    /// For stored schedules and for the service: like [`new`](Self::new), but accepts an ambiguous expression.
    #[doc(hidden)]
    pub fn lenient(expression: &str, time_zone: &str) -> Result<Self, Error> {
        Self::in_zone(expression, || Zone::named(time_zone))
    }

    /// For the service: like [`lenient`](Self::lenient), in a zone that is merely that of its client's host.
    #[doc(hidden)]
    pub fn in_implied_zone(expression: &str, time_zone: &str) -> Result<Self, Error> {
        let is_zone_implied = dialect::split_zone(expression).0.is_none();
        Ok(Self { is_zone_implied, ..Self::lenient(expression, time_zone)? })
    }

    /// Parses a cron expression in this host's time zone, taken from `CRON_TZ`, `TZ` or `/etc/localtime`, or else UTC.
    ///
    /// All hosts of a job must agree on its ticks. So unless the zone comes from `CRON_TZ`, this host refuses to run a
    /// job that already has a zone with other ticks. Prefer [`new`](Schedule::new) if your hosts' zones can differ.
    ///
    /// # Errors
    /// The same as for [`new`](Schedule::new). On Windows, it also fails unless one of the two variables is set.
    pub fn local(expression: &str) -> Result<Self, Error> {
        let is_zone_implied = dialect::split_zone(expression).0.is_none() && env::var("CRON_TZ").is_err();
        Self { is_zone_implied, ..Self::in_zone(expression, Zone::local)? }.unambiguous()
    }

    /// For the service: fails if Spring or Quartz would read the expression differently.
    #[doc(hidden)]
    pub fn unambiguous(self) -> Result<Self, Error> {
        let ambiguity = self.expression.split("; ").find_map(dialect::difference);
        ambiguity.map_or(Ok(self), |why| Err(invalid(why)))
    }

    fn in_zone(text: &str, default_zone: impl FnOnce() -> Result<Zone, String>) -> Result<Self, Error> {
        if text.len() > MAX_EXPRESSION_BYTES {
            return Err(invalid(format!("the schedule has {} bytes; the limit is {MAX_EXPRESSION_BYTES}", text.len())));
        }

        let (zone, text) = dialect::split_zone(text);
        let (expressions, crons): (Vec<_>, Vec<_>) = text.split(';').map(read).collect::<Result<_, _>>()?;
        let zone = zone.map_or_else(default_zone, Zone::named);
        let zone = zone.map_err(|why| invalid(why).advise("name a time zone such as Europe/Berlin or UTC"))?;
        if let Some(place) = crons.iter().position(|cron| next_of(cron, &zone, LONG_AGO_MS).is_none()) {
            let message = format!("the schedule {:?} never matches", expressions[place]);
            return Err(invalid(message).advise("choose a day that exists in that month"));
        }

        let expression = expressions.join("; ");
        // Other clients must be able to read what this one stores.
        if expression.len() > MAX_EXPRESSION_BYTES {
            return Err(invalid(format!(
                "in its standard form, the schedule passes the limit of {MAX_EXPRESSION_BYTES} bytes"
            )));
        }
        Ok(Self { expression, crons: crons.into(), zone, is_zone_implied: false })
    }

    /// Returns the cron expression.
    pub fn expression(&self) -> &str {
        &self.expression
    }

    /// Returns the name of the time zone, in a form that [`new`](Schedule::new) accepts on any host.
    pub fn time_zone(&self) -> &str {
        &self.zone.name
    }

    /// Returns the last tick at or before `unix_ms`, or `None` outside the years 1970 to 4999. Both times are in
    /// milliseconds since 1970.
    pub fn latest_tick(&self, unix_ms: u64) -> Option<u64> {
        let now = self.zone.at(seconds(unix_ms))?;
        self.crons.iter().filter_map(|cron| millis(&cron.find_previous_occurrence(&now, true).ok()?)).max()
    }

    /// Returns the first tick after `unix_ms`, or `None` outside the years 1970 to 4999. Both times are in milliseconds
    /// since 1970.
    pub fn next_tick(&self, unix_ms: u64) -> Option<u64> {
        self.crons.iter().filter_map(|cron| next_of(cron, &self.zone, unix_ms)).min()
    }

    /// Returns warnings about ways in which the schedule may surprise its author around the time `unix_ms`.
    ///
    /// You get one if a step is larger than its field, or if this host and this program have different rules for the
    /// time zone.
    pub fn warnings(&self, unix_ms: u64) -> Vec<String> {
        let expressions = self.expression.split("; ");
        let by_dialect =
            expressions.flat_map(|one| dialect::difference(one).into_iter().chain(dialect::oversized_step(one)));
        let ticks = |schedule: &Self| (schedule.latest_tick(unix_ms), schedule.next_tick(unix_ms));
        let other = self.zone.with_other_rules().map(|zone| Self { zone, ..self.clone() });
        let by_rules = other.filter(|other| ticks(other) != ticks(self)).map(|_| {
            format!(
                "this host's time zone database and the one in Fencepost give the schedule {self} different ticks, so \
                 a run may be skipped or repeated; update tzdata and Fencepost on all hosts"
            )
        });
        by_dialect.chain(by_rules).collect()
    }

    /// Returns a warning if a call at `unix_ms` would be far from its tick.
    ///
    /// That usually means that the outside timer has a different schedule or time zone, or that someone started the job
    /// by hand. Pass [the job's](crate::scheduler::Scheduled::allowed_delay) `allowed_delay` if it has one.
    pub fn lateness(&self, unix_ms: u64, allowed_delay: Option<Duration>) -> Option<String> {
        let tick = self.tick_of_call(unix_ms)?;
        let usual = || Duration::from_millis(self.usual_delay_ms(tick).max(MIN_LATENESS_MS));
        (Duration::from_millis(unix_ms.saturating_sub(tick)) > allowed_delay.unwrap_or_else(usual)).then(|| {
            format!(
                "this call came at {}, which is far from its tick: the schedule {self} was last due at {}. If a timer \
                 made the call, check that it has the same schedule and time zone, or set an allowed delay if it is \
                 meant to be this late",
                instant(unix_ms),
                instant(tick)
            )
        })
    }

    /// How late the run of a tick may start, unless the job has its own limit.
    pub(crate) fn usual_delay_ms(&self, tick_unix_ms: u64) -> u64 {
        self.next_tick(tick_unix_ms)
            .map_or(USUAL_DELAY_MS, |next| USUAL_DELAY_MS.min(next.saturating_sub(tick_unix_ms) / 2))
    }

    /// The tick that a call belongs to: the latest one, or the next if the timer is only slightly early.
    pub(crate) fn tick_of_call(&self, unix_ms: u64) -> Option<u64> {
        let latest = self.latest_tick(unix_ms)?;
        let next = self.next_tick(unix_ms)?;
        let is_early = next.saturating_sub(unix_ms) <= MAX_EARLY_MS.min(next.saturating_sub(latest) / 4);
        Some(if is_early { next } else { latest })
    }

    /// For `fencepost cron`: whether the zone is this host's, because nobody has named one.
    #[doc(hidden)]
    pub fn is_zone_implied(&self) -> bool {
        self.is_zone_implied
    }

    /// Whether the expression is known to have other ticks in that zone within a year. `*/5 * * * *` has not.
    pub(crate) fn has_other_ticks_in(&self, time_zone: &str, unix_ms: u64) -> bool {
        if time_zone == self.time_zone() {
            return false;
        }
        let Ok(zone) = Zone::named(time_zone) else { return false };
        let other = Self { zone, ..self.clone() };
        let mut samples = (0..SAMPLES).map(|sample| unix_ms + sample * SAMPLE_STEP_MS);
        !self.zone.agrees_with(&other.zone, seconds(unix_ms))
            && samples.any(|at| self.next_tick(at) != other.next_tick(at))
    }

    /// Whether a schedule in the store has the same meaning at this time, however it is spelled.
    pub(crate) fn agrees_with(&self, expression: &str, time_zone: &str, unix_ms: u64) -> bool {
        let has_the_same_ticks = |other: Self| {
            let is_within =
                |some: &[Cron], all: &[Cron]| some.iter().all(|one| all.iter().any(|any| any.pattern == one.pattern));
            is_within(&self.crons, &other.crons)
                && is_within(&other.crons, &self.crons)
                && self.zone.agrees_with(&other.zone, seconds(unix_ms))
        };
        (expression, time_zone) == (self.expression(), self.time_zone())
            || Self::lenient(expression, time_zone).is_ok_and(has_the_same_ticks)
    }
}

/// Parses one expression as it stands, or else after translating it from another dialect. Also returns its text in a
/// form that all releases can read.
fn read(expression: &str) -> Result<(String, Cron), Error> {
    let fields: Vec<_> = expression.split_whitespace().collect();
    let standard = |fields: &[&str]| Ok((dialect::change_weekdays(fields, dialect::spell_out_last), parse(fields)?));
    let translated = |_: String| standard(&Vec::from_iter(dialect::translate(&fields)?.iter().map(String::as_str)));
    standard(&fields).or_else(translated).map_err(|why: String| {
        let error = invalid(format!("the schedule {:?} is not valid: {why}", fields.join(" ")));
        if fields.last().is_some_and(|last| Zone::named(last).is_ok()) {
            return error.advise("give the time zone separately, in the CLI with --time-zone");
        }
        // For a name or for another dialect, the reason already says what to write.
        if fields.len() == 1 && fields[0].starts_with('@') || dialect::translate(&fields).is_err() {
            return error;
        }
        error
            .advise("a schedule lists the minute, hour, day of the month, month and day of the week, as in '0 3 * * *'")
    })
}

/// Parses the fields with the two rules of Vixie cron that depend on wildcards.
///
/// With a wildcard in the minute or hour, the job is an interval, which follows the clock when daylight saving time
/// changes. With one in a day field, both day fields must match rather than either. Any field that begins with `*`
/// counts as a wildcard, even `*/2`: see `DOM_STAR` in Vixie cron's `entry.c`.
fn parse(fields: &[&str]) -> Result<Cron, String> {
    let (is_interval, needs_both_days) = match fields {
        [nickname] if nickname.starts_with('@') => (nickname.eq_ignore_ascii_case("@hourly"), true),
        [minute, hour, day, _, weekday] | [_, minute, hour, day, _, weekday] => {
            let is_wildcard = |field: &str| field.starts_with(['*', '?']);
            (is_wildcard(minute) || is_wildcard(hour), is_wildcard(day) || is_wildcard(weekday))
        }
        _ => return Err(format!("it needs 5 fields, and has {}", fields.len())),
    };

    let parser = CronParser::builder()
        .sloppy_ranges(true) // Kubernetes accepts `5/15`
        .dom_and_dow(needs_both_days)
        .fixed_time_rule(if is_interval { FixedTimeRule::SingleValue } else { FixedTimeRule::All });
    parser.build().parse(&dialect::change_weekdays(fields, dialect::spell_out_step)).map_err(|error| match error {
        _ if fields.len() == 1 => {
            "there is no schedule by that name; the names are @hourly, @daily, @weekly, @monthly and @yearly".to_owned()
        }
        CronError::InvalidPattern(why) | CronError::IllegalCharacters(why) | CronError::ComponentError(why) => {
            blame(fields).unwrap_or_else(|| why.trim_end_matches('.').escape_debug().to_string())
        }
        other => other.to_string(),
    })
}

/// Names the first field that is wrong by itself. The parser's own messages do not.
fn blame(fields: &[&str]) -> Option<String> {
    let parser = CronParser::builder().sloppy_ranges(true).build();
    fields.iter().zip(FIELDS.len() - fields.len()..).find_map(|(field, place)| {
        let mut alone = ["*"; 6];
        alone[place] = field;
        let Field { name, values, .. } = FIELDS[place];
        let is_wrong = parser.parse(&alone.join(" ")).is_err();
        is_wrong.then(|| {
            format!(
                "the {name} is {field:?}, but takes {values} (lists, ranges and steps in rising ranges are allowed too)"
            )
        })
    })
}

fn next_of(cron: &Cron, zone: &Zone, unix_ms: u64) -> Option<u64> {
    millis(&cron.find_next_occurrence(&zone.at(seconds(unix_ms))?, false).ok()?)
}

fn millis(tick: &Zoned<'_>) -> Option<u64> {
    u64::try_from(tick.unix_seconds()).ok()?.checked_mul(1000)
}

fn seconds(unix_ms: u64) -> i64 {
    (unix_ms / 1000) as i64
}

fn invalid(message: String) -> Error {
    Error::new(ErrorKind::InvalidInput, Operation::Parse, message).not_applied()
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.expression, self.zone.name)
    }
}

impl fmt::Debug for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Schedule").field(&self.expression).field(&self.zone.name).finish()
    }
}
