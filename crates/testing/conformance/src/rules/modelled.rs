//! Random claims, on the store and on the memory store, which is the specification as a program. Both must grant and
//! refuse the same ones, with the same slots. Now and then an administrator breaks the lock, or changes the limit.
//!
//! The variable `FENCEPOST_GAMES` plays each game that many times, with further seeds.

use std::{fmt, sync::Arc};

use fencepost_core::{
    claim::{Claim, Claimed, Forced, Grant, Mode, Patience, Release, Renewal},
    error::ErrorKind,
    fence::Fence,
    memory::MemorySpace,
    store::Store,
};

use futures_util::future::join_all;

use crate::{
    site::{DoesNotApply, Site, Verdict},
    steps::{LONG, SOON, claim_as, name, nothing_left, store, within},
};

const ACTORS: usize = 6;
const STEPS: usize = 70;
const LOCK: &str = "m";

pub async fn readers_and_writers_go_as_in_the_model(site: &dyn Site) -> Verdict {
    if !site.capabilities().shared {
        return Err(DoesNotApply("the store has no shared locks"));
    }
    let modes = [Mode::Exclusive, Mode::Exclusive, Mode::Shared, Mode::Shared, Mode::Shared];
    play(site, 20_261, &modes).await;
    play(site, 20_262, &modes).await;
    Ok(())
}

pub async fn permits_go_as_in_the_model(site: &dyn Site) -> Verdict {
    if !site.capabilities().permits {
        return Err(DoesNotApply("the store has no permits"));
    }
    let permits = |count, of| Mode::Permits { count, of };
    play(site, 20_263, &[permits(1, 3), permits(1, 3), permits(2, 3), permits(3, 3), permits(1, 4)]).await;
    // A name that is now a lock, now a semaphore.
    play(site, 20_264, &[permits(1, 2), permits(2, 2), permits(1, 2), Mode::Exclusive]).await;
    nothing_left(site, SOON).await;
    Ok(())
}

async fn play(site: &dyn Site, first_seed: u64, modes: &[Mode]) {
    let games = std::env::var("FENCEPOST_GAMES").map_or(1, |games| games.parse().expect("a number of games"));
    let clients = [store(site).await, store(site).await];
    for seed in (first_seed..).step_by(10).take(games) {
        let model = Arc::new(MemorySpace::new().client());
        let draws = fastrand::Rng::with_seed(seed);
        let mut game =
            Game { clients: clients.clone(), model, actors: Default::default(), draws, last_writer: None, limit: None };
        let mut story = Vec::new();
        for _ in 0..STEPS {
            story.push(game.step(modes, &format!("seed {seed}, after {story:?}")).await);
            game.settle(&format!("seed {seed}, after {story:?}")).await;
        }
        for actor in 0..ACTORS {
            game.leave(actor, "at the end").await;
            game.settle("at the end").await;
        }
    }
}

struct Game {
    clients: [Arc<dyn Store>; 2],
    model: Arc<dyn Store>,
    actors: [Actor; ACTORS],
    draws: fastrand::Rng,
    last_writer: Option<Fence>,
    /// The limit that the administrator has set last.
    limit: Option<u32>,
}

#[derive(Clone, Default)]
enum Actor {
    #[default]
    Idle,
    Holds(Arc<Claim>),
    Waits(Arc<Claim>),
}

/// The outcome of a claim, as far as the store and the model must agree.
#[derive(Debug, PartialEq, Eq)]
enum Came {
    Granted(Arc<[u32]>),
    Busy,
    Queued,
    Refused(ErrorKind),
}

impl Game {
    /// The store's client of an actor: the actors of each client exclude each other and those of the other one.
    fn client(&self, actor: usize) -> &Arc<dyn Store> {
        &self.clients[actor % 2]
    }

    async fn step(&mut self, modes: &[Mode], context: &str) -> Step {
        let actor = self.draws.usize(..ACTORS);
        let anybody_waits = self.actors.iter().any(|actor| matches!(actor, Actor::Waits(_)));
        match (self.draws.usize(..20), modes[self.draws.usize(..modes.len())]) {
            // In a directory, a break makes waiters forget a changed limit.
            (0, _) if self.limit.is_none() || !anybody_waits => self.force(actor, context).await,
            (1 | 2, Mode::Permits { .. }) => self.resize(actor, context).await,
            // Most clients know the new limit.
            (6.., Mode::Permits { count, of }) => {
                let of = self.limit.unwrap_or(of);
                self.act(actor, Mode::Permits { count: count.min(of), of }, context).await
            }
            (_, mode) => self.act(actor, mode, context).await,
        }
    }

    /// The holders release what they have lost, as a client does (L3).
    async fn force(&mut self, by: usize, context: &str) -> Step {
        let [ours, models] =
            self.both(by, async |store| store.force(&name(LOCK), None).await.expect("an answer")).await;
        assert_eq!(
            ours == Forced::NotHeld,
            models == Forced::NotHeld,
            "{by} breaks the lock: store and model, {context}"
        );
        for actor in 0..ACTORS {
            if let Actor::Holds(claim) = self.actors[actor].clone() {
                let answers =
                    self.both(actor, async |store| store.release(&claim.holding).await.expect("a release")).await;
                assert!(!answers.contains(&Release::Released), "{actor} has lost the lock: {answers:?}, {context}");
                self.actors[actor] = Actor::Idle;
            }
        }
        Step::Breaks(by)
    }

    async fn resize(&mut self, by: usize, context: &str) -> Step {
        let of = *self.limit.insert(self.draws.u32(1..=4));
        let [ours, models] =
            self.both(by, async |store| store.resize(&name(LOCK), of).await.map_err(|error| error.kind())).await;
        assert_eq!(ours, models, "{by} sets the limit to {of}: store and model, {context}");
        Step::Resizes(by, of)
    }

    /// The answers of the store and of the model.
    async fn both<T>(&self, actor: usize, ask: impl AsyncFn(&dyn Store) -> T) -> [T; 2] {
        [ask(&**self.client(actor)).await, ask(&*self.model).await]
    }

    /// `mode` is what the actor asks for, if it is idle.
    async fn act(&mut self, actor: usize, mode: Mode, context: &str) -> Step {
        match self.actors[actor].clone() {
            Actor::Idle => {
                let patience = if self.draws.usize(..3) == 0 { Patience::Once } else { Patience::Queue };
                let claim = claim_as(LOCK, LONG, mode);
                let ours = self.client(actor).claim(&claim, patience).await;
                if let Ok(Claimed::Granted(grant)) = &ours {
                    self.judge_fence(mode, grant, context);
                }

                let ours = came(ours);
                let models = came(self.model.claim(&claim, patience).await);
                assert_eq!(ours, models, "{actor} asks for {mode:?}, {patience:?}: store and model, {context}");
                match ours {
                    Came::Granted(_) => self.actors[actor] = Actor::Holds(claim),
                    Came::Queued => self.actors[actor] = Actor::Waits(claim),
                    Came::Busy | Came::Refused(_) => {}
                }
                Step::Asks(actor, mode, patience)
            }
            Actor::Holds(claim) if claim.holding.wants()[0].mode == Mode::Exclusive && self.draws.usize(..3) == 0 => {
                let ours = self.client(actor).downgrade(&claim).await.expect("an answer");
                let models = self.model.downgrade(&claim).await.expect("an answer");
                let renewed = [ours, models].map(|answer| matches!(answer, Renewal::Renewed { .. }));
                assert_eq!(renewed, [true, true], "{actor} becomes a reader, {context}");
                let holding = claim.holding.shared();
                self.actors[actor] = Actor::Holds(Arc::new(Claim { holding, ..(*claim).clone() }));
                Step::Downgrades(actor)
            }
            Actor::Waits(_) if self.draws.usize(..3) > 0 => Step::Stays(actor),
            Actor::Holds(_) | Actor::Waits(_) => {
                self.leave(actor, context).await;
                Step::Leaves(actor)
            }
        }
    }

    async fn leave(&mut self, actor: usize, context: &str) {
        let (Actor::Holds(claim) | Actor::Waits(claim)) = std::mem::take(&mut self.actors[actor]) else { return };
        let answers = self.both(actor, async |store| store.release(&claim.holding).await.expect("a release")).await;
        assert_eq!(answers, [Release::Released; 2], "{actor} leaves: store and model, {context}");
    }

    /// A waiter that has its turn in the model has it on the store, and nobody else.
    async fn settle(&mut self, context: &str) {
        let mut waiting: Vec<(usize, Arc<Claim>)> = Vec::new();
        for (actor, state) in self.actors.clone().into_iter().enumerate() {
            if let Actor::Waits(claim) = state {
                waiting.push((actor, claim));
            }
        }

        let mut served = Vec::new();
        let mut others = Vec::new();
        for (actor, claim) in waiting {
            match came(self.model.claim(&claim, Patience::Queue).await) {
                Came::Granted(slots) => served.push((actor, claim, slots)),
                Came::Refused(kind) => {
                    // It wants more permits than the new limit. On some stores, it learns that only as the first
                    // waiter.
                    let ours = came(self.client(actor).claim(&claim, Patience::Queue).await);
                    assert!(
                        [Came::Refused(kind), Came::Queued].contains(&ours),
                        "{actor} wants too many: {ours:?}, {context}"
                    );
                    _ = self.client(actor).release(&claim.holding).await.expect("a release");
                    self.actors[actor] = Actor::Idle;
                }
                models => others.push((actor, claim, models)),
            }
        }

        // Await all turns at once: on some stores, a waiter gets its turn only after the one before it has left the
        // queue.
        let turns = join_all(served.iter().map(|(actor, claim, _)| self.client(*actor).turn(claim)));
        let grants = within(SOON, &format!("the turns of {served:?}, {context}"), turns).await;
        for ((actor, claim, slots), grant) in served.into_iter().zip(grants) {
            let grant = grant.expect("a grant");
            assert_eq!(grant.slots, slots, "{actor} is let in: store and model, {context}");
            self.judge_fence(claim.holding.wants()[0].mode, &grant, context);
            self.actors[actor] = Actor::Holds(claim);
        }

        for (actor, claim, models) in others {
            let ours = came(self.client(actor).claim(&claim, Patience::Queue).await);
            assert_eq!(ours, models, "{actor} waits for {claim:?}: store and model, {context}");
        }
    }

    /// Where the store issues fences: a writer's is above every earlier one's, a reader's not below the last writer's
    /// (F3).
    fn judge_fence(&mut self, mode: Mode, grant: &Grant, context: &str) {
        match mode {
            Mode::Exclusive if grant.fence.is_some() => {
                assert!(grant.fence > self.last_writer, "{:?} after {:?}, {context}", grant.fence, self.last_writer);
                self.last_writer = grant.fence;
            }
            Mode::Shared => assert!(grant.fence >= self.last_writer, "a reader's {:?}, {context}", grant.fence),
            Mode::Exclusive | Mode::Permits { .. } => {}
        }
    }
}

fn came(answer: Result<Claimed, fencepost_core::error::Error>) -> Came {
    match answer {
        Ok(Claimed::Granted(grant)) => Came::Granted(grant.slots),
        Ok(Claimed::Busy(_)) => Came::Busy,
        Ok(Claimed::Queued(_)) => Came::Queued,
        Err(error) => Came::Refused(error.kind()),
    }
}

/// A step of the game, for the message of a failure.
enum Step {
    Asks(usize, Mode, Patience),
    Downgrades(usize),
    Stays(usize),
    Leaves(usize),
    Breaks(usize),
    Resizes(usize, u32),
}

impl fmt::Debug for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Asks(actor, mode, patience) => write!(f, "{actor} asks for {mode:?} ({patience:?})"),
            Self::Downgrades(actor) => write!(f, "{actor} becomes a reader"),
            Self::Stays(actor) => write!(f, "{actor} waits"),
            Self::Leaves(actor) => write!(f, "{actor} leaves"),
            Self::Breaks(actor) => write!(f, "{actor} breaks the lock"),
            Self::Resizes(actor, of) => write!(f, "{actor} sets the limit to {of}"),
        }
    }
}
