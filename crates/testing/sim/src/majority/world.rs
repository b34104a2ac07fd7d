//! Runs the events of a plan in virtual time. After each event, it checks which clients believe that they hold the
//! lock.

use std::{cmp::Reverse, collections::BinaryHeap, fmt};

use fastrand::Rng;

use super::{
    client::{Action, Client},
    network::fate,
    plan::{Kind, Plan},
    server::{Micros, Reply, Request, Server},
};

/// A violation that the simulator looks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Breach {
    /// Two clients believe at the same time that they hold the lock.
    TwoBelieve,
    /// A write arrived while another client held the lock.
    LateWrite,
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// The breach, if one occurred.
    pub breach: Option<Breach>,
    /// Grants of all clients.
    pub grants: u64,
    /// Renewals of all clients.
    pub renewals: u64,
    /// The events in words. Only [`trace`] fills this list.
    pub story: Vec<String>,
}

/// Runs a plan to its end, or to the first breach.
pub fn run(plan: &Plan) -> Outcome {
    World::new(plan, false).finish()
}

/// Like [`run`], and also records the events in words.
pub fn trace(plan: &Plan) -> Outcome {
    World::new(plan, true).finish()
}

struct World<'a> {
    plan: &'a Plan,
    random: Rng,
    clients: Vec<Client>,
    servers: Vec<Server>,
    agenda: BinaryHeap<Reverse<(Micros, u64, Event)>>,
    scheduled: u64,
    /// The time of each client's next wake-up. A wake-up that was planned for another time is ignored.
    wakes: Vec<Micros>,
    traces: bool,
    outcome: Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Wake { client: usize },
    Arrives { client: usize, server: usize, request: Request },
    Answered { client: usize, server: usize, request: Request, reply: Reply, uptime: u64 },
    Lands { client: usize },
    Fault { number: usize },
    Over { number: usize },
}

impl<'a> World<'a> {
    fn new(plan: &'a Plan, traces: bool) -> Self {
        // The machines draw their jitter from the thread's own generator.
        fastrand::seed(plan.world_seed);
        let mut world = Self {
            plan,
            random: Rng::with_seed(plan.world_seed ^ 0x5eed),
            clients: (0..plan.clients).map(|number| Client::new(plan, number)).collect(),
            servers: plan.server_rates.iter().map(|rate| Server::new(*rate, plan.ttl)).collect(),
            agenda: BinaryHeap::new(),
            scheduled: 0,
            wakes: vec![Micros::MAX; plan.clients],
            traces,
            outcome: Outcome::default(),
        };

        for client in 0..plan.clients {
            let at = world.random.u64(0..plan.ttl * 500);
            world.wake(client, at);
        }

        for (number, fault) in plan.faults.iter().enumerate() {
            world.schedule(fault.at * 1_000, Event::Fault { number });
            world.schedule((fault.at + fault.lasts) * 1_000, Event::Over { number });
        }
        world
    }

    fn finish(mut self) -> Outcome {
        let ends = self.plan.ends() * 1_000;
        while let Some(Reverse((now, _, event))) = self.agenda.pop() {
            if now > ends || self.outcome.breach.is_some() {
                break;
            }
            self.happen(now, event);
            self.look(now);
        }
        self.outcome.grants = self.clients.iter().map(|client| client.grants).sum();
        self.outcome.renewals = self.clients.iter().map(|client| client.renewals).sum();
        self.outcome
    }

    fn happen(&mut self, now: Micros, event: Event) {
        match event {
            Event::Wake { client } if self.wakes[client] != now => {}
            Event::Wake { client } if self.clients[client].paused_until > now => {
                self.wakes[client] = Micros::MAX;
                self.wake(client, self.clients[client].paused_until);
            }
            Event::Answered { client, .. } | Event::Lands { client } if self.clients[client].paused_until > now => {
                let until = self.clients[client].paused_until;
                self.schedule(until, event);
            }
            Event::Arrives { server, .. } if self.servers[server].stopped_until > now => {
                let until = self.servers[server].stopped_until;
                self.schedule(until, event);
            }
            Event::Wake { client } => {
                self.wakes[client] = Micros::MAX;
                let actions = self.clients[client].on_time(now, &mut self.random);
                self.act(now, client, actions);
            }
            Event::Arrives { client, server, request } => self.serve(now, client, server, request),
            Event::Answered { client, server, request, reply, uptime } => {
                let actions = self.clients[client].on_reply(now, server, request, reply, uptime, &mut self.random);
                self.act(now, client, actions);
            }
            Event::Lands { client } => self.land(now, client),
            Event::Fault { number } => self.begin(now, number),
            Event::Over { number } => self.end(now, number),
        }
    }

    fn serve(&mut self, now: Micros, client: usize, server: usize, request: Request) {
        if !self.servers[server].is_up {
            return;
        }
        let reply = self.servers[server].answer(now, request);
        if reply == Reply::Yes || matches!(request, Request::Renew { .. }) {
            self.say(now, format!("server {server} answers client {client}: {request} {reply:?}"));
        }
        let uptime = self.servers[server].uptime_seconds(now);
        for at in fate(self.plan, &mut self.random, now, client, server) {
            self.schedule(at, Event::Answered { client, server, request, reply, uptime });
        }
    }

    fn act(&mut self, now: Micros, client: usize, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Send { server, request } => {
                    for at in fate(self.plan, &mut self.random, now, client, server) {
                        self.schedule(at, Event::Arrives { client, server, request });
                    }
                }
                Action::Look if self.clients[client].believes(now) => {
                    // With `writers_pause`, other events can happen between the check and the write.
                    let gap = if self.plan.writers_pause { 1_000 } else { 0 };
                    self.schedule(now + gap, Event::Lands { client });
                }
                Action::Look => {}
                Action::Tell(what) => self.say(now, format!("client {client} {what}")),
            }
        }

        let at = self.clients[client].wake_at().max(now + 1);
        self.wake(client, at);
    }

    /// Wakes a client at `at`, unless it is woken earlier.
    fn wake(&mut self, client: usize, at: Micros) {
        if at < self.wakes[client] {
            self.wakes[client] = at;
            self.schedule(at, Event::Wake { client });
        }
    }

    fn land(&mut self, now: Micros, writer: usize) {
        let holder = (0..self.clients.len()).find(|other| *other != writer && self.clients[*other].believes(now));
        if let Some(holder) = holder {
            self.say(now, format!("a write of client {writer} lands while client {holder} holds"));
            self.outcome.breach.get_or_insert(Breach::LateWrite);
        }
    }

    fn look(&mut self, now: Micros) {
        let mut believers = (0..self.clients.len()).filter(|client| self.clients[*client].believes(now));
        if let (Some(first), Some(second)) = (believers.next(), believers.next()) {
            self.say(now, format!("clients {first} and {second} both believe that they hold"));
            self.outcome.breach.get_or_insert(Breach::TwoBelieve);
        }
    }

    fn begin(&mut self, now: Micros, number: usize) {
        let fault = self.plan.faults[number];
        self.say(now, fault.to_string());
        let until = now + fault.lasts * 1_000;
        match fault.kind {
            Kind::Stop { server } => {
                let stopped = &mut self.servers[server].stopped_until;
                *stopped = (*stopped).max(until);
            }
            Kind::Restart { server } | Kind::Forget { server } => self.servers[server].kill(),
            Kind::Jump { server, by } => self.servers[server].jump(by * 1_000),
            Kind::Pause { client } => {
                let paused = &mut self.clients[client].paused_until;
                *paused = (*paused).max(until);
            }
            Kind::Cut { .. } | Kind::Slow { .. } => {} // the network applies these
        }
    }

    fn end(&mut self, now: Micros, number: usize) {
        match self.plan.faults[number].kind {
            Kind::Restart { server } => self.servers[server].start(now, false),
            Kind::Forget { server } => self.servers[server].start(now, true),
            _ => {}
        }
    }

    fn schedule(&mut self, at: Micros, event: Event) {
        self.scheduled += 1;
        self.agenda.push(Reverse((at, self.scheduled, event)));
    }

    fn say(&mut self, now: Micros, what: String) {
        if self.traces {
            self.outcome.story.push(format!("{:>9}.{:03} ms  {what}", now / 1_000, now % 1_000));
        }
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Set { owner, round } => write!(f, "take for claim {owner}, round {round}:"),
            Self::Retract { owner, round } => write!(f, "give back rounds up to {round} of claim {owner}:"),
            Self::Renew { owner, .. } => write!(f, "renew claim {owner}:"),
            Self::Release { owner } => write!(f, "release claim {owner}:"),
        }
    }
}
