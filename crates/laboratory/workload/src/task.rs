//! A task of a client: its clock, its reports, and its random draws.

use std::{sync::Arc, time::Duration};

use fastrand::Rng;
use fencepost::clock::{self, Clock};
use fencepost_history::Holding;

use crate::{
    choices::{LOCKS, Mix, PERMITS, SEMAPHORE, Wanted, permits},
    observation::{Fact, Observation, nanos},
};

/// All tasks begin their operations at multiples of this time. So requests race, though the clients mostly sleep.
const BEAT: Duration = Duration::from_millis(100);

/// A task of a client.
pub struct Task {
    /// Its name in observations.
    pub name: String,
    /// The source of the task's random choices.
    pub rng: Rng,
    /// The operations and locks that the task chooses from.
    pub mix: Mix,
    /// The clock that the clients share.
    pub clock: Arc<dyn Clock>,
    /// The receiver of the task's observations.
    pub sink: Arc<dyn Fn(Observation) + Send + Sync>,
}

impl Task {
    /// Another task of this client.
    pub fn fork(&mut self, number: usize) -> Self {
        let name = format!("{}.{number}", self.name);
        Self { name, rng: self.rng.fork(), mix: self.mix, clock: self.clock.clone(), sink: self.sink.clone() }
    }

    /// The time for an observation.
    pub fn now(&self) -> u64 {
        self.clock.now().as_nanos()
    }

    /// Reports a fact that is true now.
    pub fn report(&self, fact: Fact) {
        self.report_at(self.now(), fact);
    }

    /// Reports a fact that was true at an earlier time.
    pub fn report_at(&self, at: u64, fact: Fact) {
        (self.sink)(Observation { at, by: self.name.clone(), fact });
    }

    /// Sleeps on the task's clock.
    pub async fn sleep(&self, span: Duration) {
        clock::sleep(&*self.clock, span).await;
    }

    /// A number below 32.
    pub(crate) fn draw_operation(&mut self) -> u32 {
        loop {
            let number = self.rng.u32(..u32::BITS);
            if self.mix.operations & 1 << number != 0 {
                return number;
            }
        }
    }

    /// A request for a lock or for permits.
    pub fn draw_request(&mut self) -> Wanted {
        let (lock, holding) = match self.rng.u8(..10) {
            0..6 => (self.draw_lock(), Holding::Alone),
            6..8 => (self.draw_lock(), Holding::Shared),
            _ => (SEMAPHORE, permits(self.rng.u32(1..PERMITS))),
        };
        Wanted { lock, holding, wait: self.draw_wait() }
    }

    /// One of the [`LOCKS`].
    pub fn draw_lock(&mut self) -> &'static str {
        LOCKS[self.rng.usize(..self.mix.locks)]
    }

    /// How long to wait for a lock.
    pub fn draw_wait(&mut self) -> Duration {
        if self.rng.u8(..self.mix.long_spans) == 0 {
            return self.mix.ttl() * 2;
        }
        let millis = match self.rng.u8(..4) {
            0 => 0,
            1 => self.rng.u64(1..50),
            _ => self.rng.u64(50..1200),
        };
        Duration::from_millis(millis) * self.mix.slowness
    }

    /// How long to hold a lock. A few holds need renewals.
    pub fn draw_hold(&mut self) -> Duration {
        match self.rng.u8(..self.mix.long_spans) {
            0 => self.mix.ttl().mul_f64(0.4 + self.rng.f64()),
            _ if self.rng.u8(..4) == 0 => Duration::ZERO,
            _ => Duration::from_millis(self.rng.u64(..120)) * self.mix.slowness,
        }
    }

    /// Sleeps until one of the next multiples of 100 ms.
    pub async fn rest(&mut self, most_beats: u32) {
        let beat = BEAT * self.mix.slowness;
        let span = beat * self.rng.u32(1..=most_beats) - Duration::from_nanos(self.now() % nanos(beat));
        self.sleep(span).await;
    }
}
