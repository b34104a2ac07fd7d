//! How a request finds the master of its key while slots move and masters are replaced.

use std::{collections::HashMap, sync::Arc, time::Duration};

use fencepost_core::{
    backoff::Backoff,
    clock::{self, Moment},
    error::{Applied, ErrorKind},
    exchange::Trail,
};
use futures_util::future::join_all;
use redis::{Pipeline, Value};

use super::{
    nodes::Cluster,
    redirection::{Redirection, cluster_failure, failure_of},
    slots::slot,
};
use crate::{
    connection::{
        Connection,
        request::{Delivery, Reply, Request},
    },
    failure::Failure,
    scripts::Script,
};

/// How many redirections one command follows. While slots move, the nodes can send it to and fro a few times.
const REDIRECTIONS: usize = 8;
/// The most commands in one pipeline.
const PIPELINE: usize = 100;

/// The keys and arguments of one call of a script.
pub(crate) type Call = (Vec<String>, Vec<String>);

impl Cluster {
    /// Sends a request to the master of `key`, and to its successor if the master changes.
    pub(crate) async fn send(
        &self,
        key: &str,
        request: Request<'_>,
        delivery: Delivery,
        trail: &Trail,
    ) -> Result<Reply, Failure> {
        let request = match request {
            Request::Script { script, keys, arguments } => {
                Request::Script { script: script.for_cluster(), keys, arguments }
            }
            other => other,
        };
        self.send_and_follow(key, request, delivery, trail).await.map_err(|failure| trail.conclude(failure))
    }

    async fn send_and_follow(
        &self,
        key: &str,
        request: Request<'_>,
        delivery: Delivery,
        trail: &Trail,
    ) -> Result<Reply, Failure> {
        let slot = slot(key);
        let until = self.clock.now().after(self.node.timeout);
        let mut pause = Backoff::new(Duration::from_millis(5), Duration::from_millis(100));
        let mut redirected: Option<(Arc<Connection>, bool)> = None;
        let mut redirections = 0;
        let mut may_reconnect = true;

        loop {
            let (master, asking) = match redirected.take() {
                Some(there) => there,
                None => (self.master_of(slot).await?, false),
            };
            let error = match master.send_once(request, delivery, trail, asking).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            let redirection = Redirection::of(&error);
            let failure = failure_of(error);

            match redirection {
                Redirection::Moved(address) => {
                    let there = self.redirected_to(&address, &master)?;
                    self.update_map(Some(&there)).await?;
                    redirected = Some((there, false));
                    redirections += 1;
                }
                Redirection::Ask(address) => {
                    redirected = Some((self.redirected_to(&address, &master)?, true));
                    redirections += 1;
                }
                Redirection::Wait => {
                    redirections = 0; // each attempt during a move may begin with an `ASK`
                    clock::sleep(&*self.clock, pause.pause()).await;
                }
                Redirection::Down => {
                    clock::sleep(&*self.clock, pause.pause()).await;
                    let _ = self.update_map(None).await;
                }
                Redirection::AskForMaster { reconnect } => {
                    if !delivery.copies().allows_copy((&failure).into()) {
                        return Err(failure);
                    }
                    let updated = self.update_map(None).await;
                    // The client sends it again only where that can help: to another master, or once on a new
                    // connection.
                    let same = updated.is_err() || Arc::ptr_eq(&self.master_of(slot).await?, &master);
                    if same && !(reconnect && std::mem::take(&mut may_reconnect)) {
                        return Err(failure);
                    }
                }
                Redirection::None => return Err(failure),
            }

            if redirections > REDIRECTIONS || self.clock.now() >= until {
                return Err(failure);
            }
        }
    }

    /// Sends reads to the master of `key`. If the answers show that its slot is moving, the client reads everything
    /// again.
    pub(crate) async fn read(&self, key: &str, reads: &Pipeline) -> Result<Vec<Value>, Failure> {
        let mut pause = Backoff::new(Duration::from_millis(5), Duration::from_millis(100));
        let until = self.clock.now().after(self.node.timeout);

        loop {
            let answers = self.master_of(slot(key)).await?.read(reads).await;
            let moved = |answer: &Value| {
                let Value::ServerError(error) = answer else { return None };
                cluster_failure(&error.clone().into())
            };

            let failure = match answers {
                Ok(answers) => match answers.iter().find_map(moved) {
                    None => return Ok(answers),
                    Some(failure) => failure,
                },
                Err(failure) if failure.kind == ErrorKind::Unavailable => failure,
                Err(failure) => return Err(failure),
            };

            if self.clock.now() >= until {
                return Err(failure);
            }
            clock::sleep(&*self.clock, pause.pause()).await;
            self.update_map(None).await?;
        }
    }

    /// Calls a script many times, in pipelines to each master. The calls to a master that does not answer `within` this
    /// time fail, so that it does not hold back the answers of the others (R1).
    pub(crate) async fn call_many(
        &self,
        script: &Script,
        calls: &[Call],
        within: Duration,
    ) -> Vec<Result<Reply, Failure>> {
        // The indexes of the calls, by their masters as far as the client knows them.
        let mut by_master: HashMap<_, (Option<Arc<Connection>>, Vec<usize>)> = HashMap::new();
        for (place, (keys, _)) in calls.iter().enumerate() {
            let master = self.known_master_of(slot(&keys[0])).ok().flatten();
            let identity = master.as_ref().map(|master| Arc::as_ptr(master) as usize);
            by_master.entry(identity).or_insert((master, Vec::new())).1.push(place);
        }

        let batches =
            by_master.values().flat_map(|(master, places)| places.chunks(PIPELINE).map(move |chunk| (master, chunk)));
        let until = self.clock.now().after(within);

        let answered = join_all(batches.map(|(master, places)| async move {
            let batch = places.iter().map(|place| &calls[*place]).collect();
            // With a short TTL, no request lasts long enough to run into its own time limit and ask for the map.
            let ask_for_successor = async {
                tokio::time::sleep(within / 2).await;
                let _ = self.update_map(None).await;
                std::future::pending().await
            };
            tokio::select! {
                answers = self.call_batch(master.as_ref(), script, batch, until) => places.iter().copied().zip(answers),
                never = ask_for_successor => never,
            }
        }));

        let mut answers: Vec<_> = answered.await.into_iter().flatten().collect();
        answers.sort_by_key(|(place, _)| *place);
        answers.into_iter().map(|(_, answer)| answer).collect()
    }

    /// Sends calls in one pipeline. The client repeats each failed call separately, since its slot may have moved.
    async fn call_batch(
        &self,
        master: Option<&Arc<Connection>>,
        script: &Script,
        batch: Vec<&Call>,
        until: Moment,
    ) -> Vec<Result<Reply, Failure>> {
        let sent = match master {
            Some(master) if batch.len() > 1 => {
                let tags: Vec<_> = batch.iter().map(|_| master.next_tag()).collect();
                // The first call has the script's text. A node that does not know the script would refuse them all.
                let commands = batch.iter().enumerate().map(|(place, (keys, arguments))| match place {
                    0 => script.by_text(keys, arguments, tags[place]),
                    _ => script.by_hash(keys, arguments, tags[place]),
                });

                match self.unless_late(until, master.send_all(commands.collect(), Delivery::Renewal)).await {
                    Ok(sent) => sent.ok().map(|(values, unreplicated)| {
                        let results = values.into_iter().zip(tags).map(|(value, tag)| match value {
                            Value::ServerError(_) => None,
                            value => master.verify(value, tag).ok(),
                        });
                        (results.collect::<Vec<_>>(), unreplicated)
                    }),
                    Err(late) => return batch.iter().map(|_| Err(late.clone())).collect(),
                }
            }
            _ => None, // sent one by one below, by hash
        };

        let (values, unreplicated) = sent.unwrap_or_default();
        let mut values = values.into_iter();
        let each = batch.into_iter().map(|(keys, arguments)| (values.next(), unreplicated.clone(), keys, arguments));
        let each = each.map(|(value, unreplicated, keys, arguments)| async move {
            match value.flatten() {
                Some(value) => Ok(Reply { unreplicated, ..value.into() }),
                _ => {
                    let arguments: Vec<_> = arguments.iter().map(String::as_bytes).collect();
                    let request = Request::Script { script, keys, arguments: &arguments };
                    self.unless_late(until, self.send(&keys[0], request, Delivery::Renewal, &Trail::default())).await?
                }
            }
        });
        join_all(each).await
    }

    async fn unless_late<T>(&self, until: Moment, request: impl Future<Output = T>) -> Result<T, Failure> {
        tokio::select! {
            biased;
            answer = request => Ok(answer),
            () = self.clock.sleep_until(until) => {
                let message = "the master of the lock's slot did not answer in time";
                Err(Failure::new(ErrorKind::Unavailable, Applied::Unknown, message))
            }
        }
    }
}
