//! Plays histories of an election in virtual time, and compares the shipped alert rules with a ledger of when the work
//! was really done. The delays in docs/operations/monitoring.md are the limits of this test.
//!
//! Each history is an election of its own, so that one run of `promtool` evaluates all of them. The ledger goes in as
//! further series, and each promise is a query that must find no election. `FENCEPOST_GAMES` repeats the histories with
//! other offsets. Their seeds are fixed, so every run plays the same ones.

mod fleet;

use std::{collections::BTreeMap, fs, process::Command};

use fastrand::Rng;
use serde_json::{Value, json};

use self::fleet::{Event, Fate, Fleet, HEARTBEAT_AGE, NEVER, Program};

const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging/prometheus/elections.yml");

// All times are in seconds.
const MINUTE: u64 = 60;
/// Scrapes happen at multiples of this.
const STEP: u64 = 5;
/// The scrapes begin after the first start, which the ledger does not count as an interruption.
const WARM_UP: u64 = 30;
/// The trouble begins in the minute after this.
const ONSET: u64 = 3 * MINUTE;
/// A good release replaces a bad one at this time.
const FIX: u64 = 38 * MINUTE;
const END: u64 = FIX + 10 * MINUTE;

/// An alert must be firing if nobody has worked for this much of the last ten minutes.
const MOST_OF_TEN_MINUTES: usize = 450;
/// The same for the last twenty minutes of a bad release, so that a smaller share alerts too if it lasts.
const MOST_OF_TWENTY_MINUTES: usize = 780;
/// A single interruption that is no longer than this must raise no alert, if a leader is starting meanwhile.
const SLOW_START: usize = 260;
/// The same for an interruption in which nobody leads.
const WITHOUT_LEADER: usize = 120;
/// All alerts must have ended this long after the work has resumed.
const RESOLVED_WITHIN: u64 = 8 * MINUTE;

const GOOD: Program = Program { start: 5, work: NEVER, fate: Fate::Crashes };

#[derive(Clone, Copy)]
enum Trouble {
    /// Every host gets this program until `FIX`. If it works most of the time, this is how long its terms last with
    /// the default TTL.
    BadRelease(Program, Option<u64>),
    Once(Event),
}

const fn bad(start: u64, work: u64, fate: Fate, term: Option<u64>) -> Trouble {
    Trouble::BadRelease(Program { start, work, fate }, term)
}

const TROUBLES: [(&str, Trouble); 18] = [
    ("exits at once", bad(0, 0, Fate::Crashes, None)),
    ("crashes during its start", bad(8, 0, Fate::Crashes, None)),
    ("crashes soon after a long start", bad(50, 8, Fate::Crashes, None)),
    ("works for a third of each term", bad(100, 50, Fate::Crashes, None)),
    ("crashes after 12 s", bad(0, 12, Fate::Crashes, Some(15))),
    ("fails every check", bad(NEVER, 0, Fate::Hangs, None)),
    ("hangs at once", bad(0, 0, Fate::Hangs, None)),
    ("hangs before its first check", bad(0, 5, Fate::Hangs, None)),
    ("hangs after its first check", bad(3, 10, Fate::Hangs, None)),
    ("hangs after its first heartbeat", bad(2, 2, Fate::StopsBeating, None)),
    ("hangs after a minute", bad(0, 60, Fate::Hangs, Some(120))),
    ("rolling deployment", Trouble::Once(Event::Deploy(GOOD, 90))),
    ("slow start", Trouble::Once(Event::Deploy(Program { start: 240, ..GOOD }, 0))),
    ("reload", Trouble::Once(Event::Reload(70))),
    ("one crash", Trouble::Once(Event::Fail(Fate::Crashes))),
    ("one hang", Trouble::Once(Event::Fail(Fate::Hangs))),
    ("one heartbeat stops", Trouble::Once(Event::Fail(Fate::StopsBeating))),
    ("a host dies", Trouble::Once(Event::HostDies)),
];

/// Each promise, and the query for the elections that break it.
const PROMISES: [(&str, &str); 4] = [
    ("an alert fires while nobody works", "ledger_must_fire == 1 unless on (election) FIRING"),
    ("it stays up", "FIRING offset 1m and on (election) ledger_must_stay == 1 unless on (election) FIRING"),
    ("none fires while all is well", "FIRING and on (election) ledger_must_be_silent == 1"),
    ("a hand-over is not two leaders", r#"ALERTS{alertname="FencepostSeveralLeaders", alertstate="firing"}"#),
];

#[test]
#[ignore = "needs Prometheus"]
fn an_alert_fires_while_nobody_works_and_none_while_all_is_well() {
    let games = std::env::var("FENCEPOST_GAMES").map_or(1, |text| text.parse().expect("a number"));
    for seed in 0..games {
        let mut random = Rng::with_seed(seed);
        // `promtool` limits the samples of a query, so each kind of trouble gets a database of its own.
        evaluate(&TROUBLES.map(|(what, trouble)| {
            let mut series = Vec::new();
            for (ttl, hosts) in [3, 30, 60, 120, 3600].into_iter().flat_map(|ttl| [1, 2, 5].map(|hosts| (ttl, hosts))) {
                let scrape = random.choice([15, 30, 60, 60]).unwrap();
                let name = format!("{what}, TTL {ttl}, {hosts} hosts, scrape {scrape}, seed {seed}");
                series.extend(play(&name, trouble, ttl, hosts, scrape, &mut random));
            }
            series
        }));
    }
}

/// Returns what Prometheus has scraped from the hosts, and the series of the ledger.
fn play(name: &str, trouble: Trouble, ttl: u64, hosts: usize, scrape: u64, random: &mut Rng) -> Vec<Value> {
    // Only a check shows that a running program does not work. The other troubles must be handled without one too.
    let needs_check = match trouble {
        Trouble::BadRelease(program, _) => program.start > 0 || program.fate != Fate::Crashes,
        Trouble::Once(event) => matches!(event, Event::Fail(Fate::Hangs | Fate::StopsBeating)),
    };
    let mut fleet = Fleet::new(GOOD, ttl, hosts, needs_check || random.u8(..3) > 0, random.fork());
    let onset = ONSET + random.u64(..MINUTE);
    let offsets = Vec::from_iter((0..hosts).map(|_| random.u64(..scrape / STEP) * STEP));

    let mut worked = Vec::new();
    let mut samples = BTreeMap::<_, BTreeMap<_, _>>::new();
    for now in 0..=END {
        match trouble {
            Trouble::Once(event) if now == onset => fleet.apply(event, now),
            Trouble::BadRelease(program, _) if now == onset => fleet.apply(Event::Deploy(program, 0), now),
            Trouble::BadRelease(..) if now == FIX => fleet.apply(Event::Deploy(GOOD, 0), now),
            _ => {}
        }
        fleet.step(now);
        worked.push(fleet.works(now) || now < onset);

        for host in (0..hosts).filter(|host| now >= WARM_UP && now % scrape == offsets[*host]) {
            for (metric, value) in fleet.metrics(host, now) {
                let series = format!(r#"fencepost_election_{metric}{{election="{name}", instance="{host}"}}"#);
                samples.entry(series).or_default().insert(now, value);
            }
        }
    }

    let idle = worked.iter().filter(|worked| !**worked).count();
    let is_harmless = match trouble {
        Trouble::BadRelease(..) => false,
        Trouble::Once(Event::HostDies) => idle <= WITHOUT_LEADER,
        Trouble::Once(_) => idle <= SLOW_START,
    };
    let is_usual = ttl == 30 && matches!(trouble, Trouble::Once(_));
    assert!(is_harmless || !is_usual, "{name}: nobody has worked for {idle} s");

    // The manual states this delay: each host leads four times, and then the rule waits.
    let flaps_from = match trouble {
        Trouble::BadRelease(_, Some(term)) if ttl == 30 => onset + 4 * hosts as u64 * term + 18 * MINUTE,
        _ => NEVER,
    };
    let last = |span: u64, now: u64| &worked[now.saturating_sub(span) as usize..now as usize];
    let idle_in = |span, now| last(span, now).iter().filter(|worked| !**worked).count();
    // No check can fail before the heartbeat is too old, so the manual adds that time to the delays.
    let lag = match trouble {
        Trouble::BadRelease(Program { fate: Fate::StopsBeating, .. }, _) => HEARTBEAT_AGE,
        Trouble::Once(Event::Fail(Fate::StopsBeating)) => HEARTBEAT_AGE,
        _ => 0,
    };
    let is_idle = |now: u64| idle_in(10 * MINUTE, now.saturating_sub(lag)) >= MOST_OF_TEN_MINUTES;
    let is_mostly_idle = |now| idle_in(20 * MINUTE, now) >= MOST_OF_TWENTY_MINUTES;
    for now in (0..=END).step_by(MINUTE as usize) {
        let is_broken = matches!(trouble, Trouble::BadRelease(..)) && now <= FIX;
        // An alert may end once the work has resumed for good.
        let is_down =
            if is_broken { is_idle(now) || is_mostly_idle(now) } else { is_idle(now) && !worked[now as usize] };
        for (promise, holds) in [
            ("fire", is_down || (flaps_from..=FIX).contains(&now)),
            ("stay", is_broken && (is_idle(FIX) || is_mostly_idle(FIX))),
            ("be_silent", is_harmless || !last(RESOLVED_WITHIN, now).contains(&false)),
        ] {
            let series = format!(r#"ledger_must_{promise}{{election="{name}"}}"#);
            samples.entry(series).or_default().insert(now, Some(holds.into()));
        }
    }
    samples.iter().map(|(series, samples)| json!({"series": series, "values": values(samples)})).collect()
}

/// The samples in the notation of `promtool`. `None` is a scrape that has failed, or did not have the series.
fn values(samples: &BTreeMap<u64, Option<u64>>) -> String {
    let mut words = Vec::new();
    let mut next = 0;
    for (time, value) in samples {
        words.extend((*time > next).then(|| format!("_x{}", (time - next) / STEP)));
        words.push(value.map_or_else(|| "stale".to_owned(), |value| value.to_string()));
        next = time + STEP;
    }
    words.join(" ")
}

/// Evaluates the rules once a minute, which is Prometheus's default and the slowest that the manual allows.
fn evaluate(databases: &[Vec<Value>]) {
    let checks = PROMISES.map(|(promise, query)| {
        let query = query.replace("FIRING", r#"ALERTS{alertstate="firing"}"#);
        let first_minute = format!("min_over_time((0 * ({query}) + time() / 60)[{END}s:1m])");
        json!({"expr": format!("min by (election) ({first_minute}) # {promise}"), "eval_time": format!("{END}s")})
    });
    let test = |series| json!({"interval": format!("{STEP}s"), "input_series": series, "promql_expr_test": checks});
    let tests = Vec::from_iter(databases.iter().map(test));
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, json!({"rule_files": [RULES], "evaluation_interval": "1m", "tests": tests}).to_string()).unwrap();

    let tested = Command::new("promtool").args(["test", "rules"]).arg(file.path()).output();
    let tested = tested.expect("the package prometheus must be installed");
    let report = String::from_utf8_lossy(&[tested.stdout, tested.stderr].concat()).replace(", {", "\n{");
    assert!(tested.status.success(), "these elections break a promise, first in this minute:\n{report}");
}
