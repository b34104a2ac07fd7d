//! The candidates of one election, second by second. Their checks, verdicts and pauses come from the real [`timing`]
//! code. The program, the store's queue and the signals are imitated.

use std::{collections::VecDeque, time::Duration};

use fastrand::Rng;
use fencepost::{Ttl, clock::Moment};

use crate::{
    arguments::{CommandFlags, LeaseFlags},
    commands::elect::{
        pauses::{Pauses, TermEnd},
        timing::{self, Checks, Verdict},
    },
};

/// Far beyond the end of any history.
pub(super) const NEVER: u64 = 1_000_000;
/// How long a program finishes its work after TERM.
const DRAIN: u64 = 15;
/// How long a service manager takes to start `elect` again.
const RESTART: u64 = 5;
const REBOOT: u64 = 90;
/// The maximum age of the heartbeat file in the manual.
pub(super) const HEARTBEAT_AGE: u64 = 60;

/// A program that refuses its check for `start` seconds, works for about `work` seconds, and then meets its fate.
#[derive(Clone, Copy)]
pub(super) struct Program {
    pub(super) start: u64,
    pub(super) work: u64,
    pub(super) fate: Fate,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Crashes,
    /// Its check hangs too.
    Hangs,
    /// It hangs, but its check passes until the heartbeat file is too old.
    StopsBeating,
}

#[derive(Clone, Copy)]
pub(super) enum Event {
    /// Restarts the hosts with this program, so many seconds apart.
    Deploy(Program, u64),
    /// HUP, after which the program refuses its check for so many seconds.
    Reload(u64),
    Fail(Fate),
    HostDies,
}

pub(super) struct Fleet {
    ttl: Ttl,
    has_check: bool,
    hosts: Vec<Host>,
    queue: VecDeque<usize>,
    term: Option<Term>,
    /// When the lock passes on after a term.
    free_at: u64,
    random: Rng,
}

struct Host {
    program: Program,
    deployment: Option<(u64, Program)>,
    up_from: u64,
    campaigns_at: Option<u64>,
    won_at: Option<u64>,
    unhealthy: Duration,
    unhealthy_terms: u64,
    pauses: Pauses,
}

struct Term {
    host: usize,
    began: u64,
    works_from: u64,
    works_until: u64,
    fate: Fate,
    checks: Checks,
    check_began: Option<u64>,
    healthy_until: Moment,
}

impl Fleet {
    pub(super) fn new(program: Program, ttl: u64, hosts: usize, has_check: bool, random: Rng) -> Self {
        let ttl = Ttl::new(Duration::from_secs(ttl)).unwrap();
        let hosts = (0..hosts).map(|_| Host::new(program, ttl, 0)).collect();
        Self { ttl, has_check, hosts, queue: VecDeque::new(), term: None, free_at: 0, random }
    }

    pub(super) fn apply(&mut self, event: Event, now: u64) {
        match (event, &mut self.term) {
            (Event::Deploy(program, gap), _) => {
                (0..)
                    .zip(&mut self.hosts)
                    .for_each(|(place, host)| host.deployment = Some((now + place * gap, program)));
            }
            (Event::Reload(span), Some(term)) => {
                term.checks.health.note_reload_signal();
                term.works_from = now + span;
            }
            (Event::Fail(fate), Some(term)) => (term.works_until, term.fate) = (now, fate),
            (Event::HostDies, Some(term)) => {
                let host = term.host;
                self.free_at = now + self.ttl.get().as_secs();
                self.restart(host, self.hosts[host].program, now + REBOOT);
            }
            (_, None) => panic!("the election has no leader before the trouble"),
        }
    }

    pub(super) fn step(&mut self, now: u64) {
        for host in 0..self.hosts.len() {
            self.deploy_if_due(host, now);
            if self.hosts[host].campaigns_at.take_if(|at| *at <= now).is_some() {
                self.queue.push_back(host);
            }
        }
        if self.term.is_none() && now >= self.free_at {
            self.term = self.queue.pop_front().map(|host| self.begin_term(host, now));
        }

        let Some(term) = &mut self.term else { return };
        let host = &mut self.hosts[term.host];
        let (end, stops_in) = if term.fate == Fate::Crashes && now >= term.works_until {
            (TermEnd::after(Duration::from_secs(now - term.began), false), Duration::ZERO)
        } else if self.has_check && term.check(now, self.ttl, &mut host.unhealthy) == Some(Verdict::Unhealthy) {
            host.unhealthy_terms += 1;
            let lease = LeaseFlags { ttl: self.ttl, wait: None, max_hold: None, labels: Vec::new() };
            (TermEnd::Unhealthy, CommandFlags::new(Vec::new(), None).grace(&lease))
        } else {
            return;
        };

        self.free_at = now + stops_in.as_secs();
        host.campaigns_at = Some(self.free_at + host.pauses.after(end, self.random.f64()).as_secs());
        self.term = None;
    }

    /// The truth, for the ledger.
    pub(super) fn works(&self, now: u64) -> bool {
        self.term.as_ref().is_some_and(|term| term.works(now))
    }

    /// What a scrape of this host finds.
    pub(super) fn metrics(&self, host: usize, now: u64) -> [(&'static str, Option<u64>); 5] {
        let term = self.term.as_ref().filter(|term| term.host == host);
        let is_healthy = term.is_some_and(|term| moment(now) < term.healthy_until);
        let metrics = [
            ("leading", Some(term.is_some().into())),
            ("healthy", self.has_check.then_some(is_healthy.into())),
            ("unhealthy_seconds_total", self.has_check.then_some(self.hosts[host].unhealthy.as_secs())),
            ("unhealthy_terms_total", self.has_check.then_some(self.hosts[host].unhealthy_terms)),
            ("won_timestamp_seconds", self.hosts[host].won_at),
        ];
        metrics.map(|(name, value)| (name, value.filter(|_| now >= self.hosts[host].up_from)))
    }

    fn begin_term(&mut self, host: usize, now: u64) -> Term {
        let Program { start, work, fate } = self.hosts[host].program;
        self.hosts[host].won_at = Some(now);
        Term {
            host,
            began: now,
            works_from: now + start,
            works_until: now + start + self.random.u64(work * 4 / 5..=work * 6 / 5),
            fate,
            checks: Checks::new(moment(now), self.ttl, true),
            check_began: None,
            healthy_until: Moment::default(),
        }
    }

    /// A leader gets TERM, and keeps the lead without working until its program has ended.
    fn deploy_if_due(&mut self, host: usize, now: u64) {
        let Some((at, program)) = self.hosts[host].deployment.filter(|(at, _)| *at <= now) else { return };
        match self.term.as_mut().filter(|term| term.host == host && now < at + DRAIN) {
            Some(term) => {
                term.checks.health.note_stop_signal();
                term.works_from = NEVER;
            }
            None => self.restart(host, program, now + RESTART),
        }
    }

    fn restart(&mut self, host: usize, program: Program, up_from: u64) {
        self.term.take_if(|term| term.host == host);
        self.queue.retain(|other| *other != host);
        self.hosts[host] = Host::new(program, self.ttl, up_from);
    }
}

impl Host {
    fn new(program: Program, ttl: Ttl, up_from: u64) -> Self {
        Self {
            program,
            deployment: None,
            up_from,
            campaigns_at: Some(up_from),
            won_at: None,
            unhealthy: Duration::ZERO,
            unhealthy_terms: 0,
            pauses: Pauses::new(ttl),
        }
    }
}

impl Term {
    fn works(&self, now: u64) -> bool {
        (self.works_from..self.works_until).contains(&now)
    }

    /// Begins or ends a check. Returns the verdict if one has ended.
    fn check(&mut self, now: u64, ttl: Ttl, unhealthy: &mut Duration) -> Option<Verdict> {
        let began = self.check_began.take().or((moment(now) >= self.checks.schedule.due()).then_some(now))?;
        let took = Duration::from_secs(now - began);
        if self.fate == Fate::Hangs && now >= self.works_until && took < timing::interval(ttl) {
            self.check_began = Some(began);
            return None;
        }

        let lag = if self.fate == Fate::StopsBeating { HEARTBEAT_AGE } else { 0 };
        let passes = (self.works_from..self.works_until + lag).contains(&now);
        let (verdict, reading) = self.checks.record(moment(began), moment(now), passes);
        self.healthy_until = moment(now).after(reading.healthy_for);
        *unhealthy += reading.unhealthy;
        Some(verdict)
    }
}

fn moment(second: u64) -> Moment {
    Moment::default().after(Duration::from_secs(second))
}
