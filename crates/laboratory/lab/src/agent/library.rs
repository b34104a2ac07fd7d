//! The library as a client.

use std::{collections::HashMap, sync::Arc, time::Duration};

use fencepost::{
    Attempt, Efficiency, Fence, Lease, Locks, Namespace,
    claim::{Grant, Release},
    clock::Moment,
    lock::{Hold, LockRequest},
    registry,
};
use fencepost_core::error::Applied;
use fencepost_history::{Answer, Holding, Verb, What};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    sync::{Mutex, mpsc},
};

use super::{
    paced::PacedClock,
    protocol::{LABEL, Message, Order, Outcome, Role, SAME_HOST, Task, done, record, say},
    recording::{Grants, Recording, promised},
    resource_client::ResourceClient,
};

/// Opens the store and carries out the orders.
pub(super) async fn serve(role: Role) -> Result<(), Box<dyn std::error::Error>> {
    let clock = PacedClock::of(role.pace);
    let store = registry::open_store(&role.url, Namespace::default(), clock.clone()).await?;
    let grants = Grants::default();
    let store = Recording::around(store, &role.name, grants.clone(), clock.clone());
    let locks = Locks::with_store(Arc::new(store), clock.clone())?;
    let locks = if std::env::var_os(SAME_HOST).is_some() { locks } else { locks.without_takeover() };
    let actor =
        Actor { name: role.name, locks, grants, clock, held: Mutex::default(), resource: ResourceClient::default() };
    let actor = Arc::new(actor);
    say(&Message::Ready { ready: true });

    let mut orders = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = orders.next_line().await? {
        let Order { order, task } = serde_json::from_str(&line)?;
        let actor = actor.clone();

        match task {
            Task::Acquire { lock, grant, ttl_ms, wait_ms, renews, holding } => {
                let wanted = Wanted { lock, grant, ttl_ms, wait_ms, renews, holding };
                tokio::spawn(async move { actor.acquire(order, wanted).await });
            }
            Task::Check { grant } => actor.ask(order, &grant, Question::Check).await,
            Task::Release { grant } => actor.ask(order, &grant, Question::Release).await,
            // A request that gets no answer from the resource must not keep the client from noticing a loss.
            Task::Read { grant, resource } => drop(tokio::spawn(async move {
                match actor.mode_and_fence(&grant).await {
                    (Holding::Shared, fence) => actor.resource.look(order, grant, fence, resource).await,
                    (_, fence) => actor.resource.read(order, grant, fence, resource).await,
                }
            })),
            Task::Write { grant, resource } => drop(tokio::spawn(async move {
                let (_, fence) = actor.mode_and_fence(&grant).await;
                actor.resource.write(order, grant, fence, resource).await;
            })),
        }
    }

    Ok(())
}

struct Actor {
    name: String,
    locks: Locks<Efficiency>,
    grants: Grants,
    clock: Arc<PacedClock>,
    held: Mutex<HashMap<String, KeptGrant>>,
    resource: ResourceClient,
}

/// A grant whose lease a separate task keeps.
struct KeptGrant {
    holding: Holding,
    fence: Option<u64>,
    questions: mpsc::UnboundedSender<(u64, Question)>,
}

/// A request to the task that keeps a lease.
#[derive(Clone, Copy, PartialEq)]
enum Question {
    Check,
    Release,
}

struct Wanted {
    lock: String,
    grant: String,
    ttl_ms: u64,
    wait_ms: Option<u64>,
    renews: bool,
    holding: Holding,
}

impl Actor {
    /// Takes the lock and keeps it until it is released.
    async fn acquire(&self, order: u64, wanted: Wanted) {
        let locks = &self.locks;
        let lock = &wanted.lock;
        match wanted.holding {
            Holding::Alone => self.take(order, locks.lock(lock), wanted).await,
            Holding::Shared => self.take(order, locks.read_write(lock).read(), wanted).await,
            Holding::Permits { count, limit } => {
                self.take(order, locks.semaphore(lock, limit).permits(count), wanted).await;
            }
        }
    }

    async fn take<H: Hold>(&self, order: u64, request: LockRequest<Efficiency, H>, wanted: Wanted) {
        let Wanted { lock, grant, ttl_ms, wait_ms, renews, holding } = wanted;
        let request = request.ttl(Duration::from_millis(ttl_ms)).label(LABEL, &grant);
        let request = if renews { request } else { request.manual_renewal() };
        let request = match wait_ms {
            Some(limit) => request.wait(Duration::from_millis(limit)),
            None => request,
        };
        let verb = Verb::Acquire;
        record(&self.name, What::Invoke { verb, lock: lock.clone(), grant: grant.clone(), holding });

        match request.attempt().await {
            Ok(Attempt::Acquired(lease)) => {
                let answered = self.grants.lock().get(&grant).map(|(_, answer)| answer.clone());
                let fence = lease.issued_fence().map(Fence::get);
                record(&self.name, self.granted(answered, fence, lease.deadline()));
                let (questions, asked) = mpsc::unbounded_channel();
                self.held.lock().await.insert(grant.clone(), KeptGrant { holding, fence, questions });
                done(order, Outcome::Yes, "");
                self.keep(lease, lock, grant, asked).await;
            }
            Ok(Attempt::Busy(_)) => {
                record(&self.name, What::Fail { why: "busy".to_owned() });
                done(order, Outcome::No, "busy");
            }
            Err(error) => {
                let why = error.to_string();
                let not_applied = error.applied() == Applied::No;
                let what = if not_applied { What::Fail { why } } else { What::Unknown { why } };
                record(&self.name, what);
                done(order, Outcome::Failed, error.to_string());
            }
        }
    }

    async fn keep<H: Hold>(
        &self,
        mut lease: Lease<Efficiency, H>,
        lock: String,
        grant: String,
        mut asked: mpsc::UnboundedReceiver<(u64, Question)>,
    ) {
        let mut loss_recorded = false;
        loop {
            // After a pause, answer a waiting question first, so that the question races with the watchdog.
            let (order, question) = tokio::select! {
                biased;
                question = asked.recv() => match question {
                    Some(question) => question,
                    None => return,
                },
                reason = lease.lost(), if !loss_recorded => {
                    loss_recorded = true;
                    record(&self.name, What::Lost { grant: grant.clone(), why: reason.to_string() });
                    continue;
                }
            };

            let verb = if question == Question::Check { Verb::Check } else { Verb::Release };
            record(&self.name, What::asks(verb, lock.clone(), grant.clone()));
            match question {
                Question::Check => self.check(order, &lease),
                Question::Release => {
                    self.grants.lock().remove(&grant);
                    self.release(order, &mut lease).await;
                    loss_recorded = true;
                }
            }
        }
    }

    fn check<H: Hold>(&self, order: u64, lease: &Lease<Efficiency, H>) {
        let looked = lease.check();
        record(&self.name, What::says(if looked.is_ok() { Answer::Held } else { Answer::NotHeld }));
        match looked {
            Ok(()) => done(order, Outcome::Yes, ""),
            Err(error) => done(order, Outcome::No, error.to_string()),
        }
    }

    async fn release<H: Hold>(&self, order: u64, lease: &mut Lease<Efficiency, H>) {
        match lease.release().await {
            Ok(answer) => {
                record(
                    &self.name,
                    What::says(match answer {
                        Release::Released => Answer::Released,
                        Release::AlreadyExpired => Answer::AlreadyExpired,
                        Release::HeldByOther => Answer::HeldByOther,
                    }),
                );
                done(
                    order,
                    if answer == Release::Released { Outcome::Yes } else { Outcome::No },
                    format!("{answer:?}"),
                );
            }
            Err(error) => {
                record(&self.name, What::Unknown { why: error.to_string() });
                done(order, Outcome::Failed, error.to_string());
            }
        }
    }

    async fn ask(&self, order: u64, grant: &str, question: Question) {
        let held = self.held.lock().await;
        let asked = held.get(grant).is_some_and(|held| held.questions.send((order, question)).is_ok());
        if !asked {
            done(order, Outcome::Failed, "never held");
        }
    }

    fn granted(&self, answered: Option<Grant>, fence: Option<u64>, until: Option<Moment>) -> What {
        let ttl = promised(&**self.locks.store(), answered.as_ref().and_then(|grant| grant.ttl));
        let truly = |moment| self.clock.truly(moment).as_nanos();
        let from = answered.as_ref().map(|grant| truly(grant.counted_from.moment()));
        let slots = answered.filter(|grant| !grant.slots.is_empty()).map(|grant| Box::from(&*grant.slots));
        What::Ok { answer: Answer::Granted, fence, ttl, from, until: until.map(truly), slots }
    }

    /// The mode and the fence of a grant. An unknown grant counts as exclusive and has no fence.
    async fn mode_and_fence(&self, grant: &str) -> (Holding, Option<u64>) {
        self.held.lock().await.get(grant).map_or((Holding::Alone, None), |held| (held.holding, held.fence))
    }
}
