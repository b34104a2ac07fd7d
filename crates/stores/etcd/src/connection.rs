//! The connection of a client: to one member at a time, and to the next one when a member fails.
//!
//! All requests of a client use it, so thousands of waiters cost one connection. One task at a time connects, and
//! pauses after it has tried every member.

mod endpoint;
mod login;
mod requests;

use std::{
    convert::Infallible,
    future::{Future, pending},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost_core::{
    answer_limit::AnswerLimit,
    clock::Clock,
    error::{Applied, Error},
    files::Files,
    future::boxed,
    mutex::Mutex,
    secret::{self, Secret},
    single_flight::SingleFlight,
    store::BoxFuture,
    tls::Policy,
};
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use prost::Message;
use tokio::sync::watch;
use tonic::{
    Request, Response, Status,
    metadata::{Ascii, MetadataValue},
    transport::Channel,
};

use self::{
    endpoint::{Endpoint, endpoints},
    login::Logins,
};
use crate::{
    api,
    api::AuthenticateRequest,
    config::EtcdConfig,
    failure::{self, Cause, Failure},
};

pub(crate) struct Connection {
    pub(crate) members: Vec<String>,
    /// One for each member.
    endpoints: Files<Vec<Endpoint>>,
    user: Option<String>,
    password: Option<Secret>,
    pub(crate) tls: bool,
    pub(crate) timeout: Duration,
    connect_timeout: Duration,
    clock: Arc<dyn Clock>,
    current: Mutex<Current>,
    connecting: SingleFlight<Failure>,
    logins: Logins,
    /// The generation of the current channel, for the streams on it.
    generations: watch::Sender<u64>,
}

/// Omits the password and the token.
impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connection").finish_non_exhaustive()
    }
}

#[derive(Default)]
struct Current {
    channel: Option<MemberChannel>,
    /// The member to which the channel leads, or the next member to try.
    member: usize,
    /// Rises with each new channel, so a late failure does not end the channel that has replaced the failed one.
    generation: u64,
    closed: bool,
}

/// A channel to one member.
#[derive(Clone)]
pub(crate) struct MemberChannel {
    pub(crate) channel: Channel,
    pub(crate) generation: u64,
    pub(crate) address: Arc<str>,
    /// Whether the member has answered any request on this channel.
    proven: Arc<AtomicBool>,
    limit: Arc<AnswerLimit>,
    token: Option<MetadataValue<Ascii>>,
}

/// An answer, and whether an earlier try of the same request may take effect after it.
pub(crate) struct Answer<T> {
    pub(crate) message: T,
    pub(crate) unclear: bool,
}

impl MemberChannel {
    /// Builds a request with the login token. A member without a leader must refuse the request, because it would
    /// answer from old data.
    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }
}

impl Connection {
    pub(crate) fn new(config: &EtcdConfig, clock: Arc<dyn Clock>) -> Result<Self, Error> {
        let config = config.clone();
        let files = config.tls.as_ref().map(Policy::paths).unwrap_or_default();
        // Clients with the same list of members spread over them.
        let member = fastrand::usize(..config.members.len());

        Ok(Self {
            logins: Logins::new(config.timeout, config.tls.is_some(), clock.clone()),
            members: config.members.clone(),
            user: config.user.clone(),
            password: config.password.clone(),
            tls: config.tls.is_some(),
            timeout: config.timeout,
            connect_timeout: config.connect_timeout,
            endpoints: Files::read(files, move || endpoints(&config))?,
            connecting: SingleFlight::reconnecting(clock.clone()),
            clock,
            current: Mutex::new(Current { member, ..Current::default() }),
            generations: watch::Sender::new(0),
        })
    }

    /// For how long the client tries other members with a request. The time limits of several members that hang must
    /// not add up.
    pub(crate) fn retry_span(&self) -> Duration {
        self.timeout * 2
    }

    /// How long one try to connect to each member can take.
    pub(crate) fn connect_span(&self) -> Duration {
        self.connect_timeout.saturating_mul(self.members.len() as u32)
    }

    /// Sends a request, and sends it again to other members if one does not answer. Every request of this crate can be
    /// repeated, because it has an owner token or a revision as its condition.
    pub(crate) async fn ask<T, F, R>(&self, send: F) -> Result<Answer<T>, Failure>
    where
        F: Fn(MemberChannel) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let mut unclear = false;
        let mut logged_in_anew = false;
        let mut has_timed_out = false;
        // Each member once, and the first once more, because its channel may have been stale.
        let mut tries = self.members.len() + 1;
        let until = self.clock.now().after(self.retry_span());

        loop {
            let channel = match self.channel().await {
                Ok(channel) => channel,
                Err(failure) => return Err(failure.after_unclear(unclear)),
            };
            let generation = channel.generation;
            let address = channel.address.clone();
            let proven = channel.proven.clone();
            let limit = channel.limit.clone();
            let probe = has_timed_out.then(|| boxed(probe(channel.clone())));
            let answer = pin!(async {
                let Some(probe) = probe else { return send(channel).await };
                tokio::select! {
                    biased;
                    answer = send(channel) => answer,
                    never = probe => match never {},
                }
            });

            let failure = match limit.wait(answer).await {
                Ok(Ok(answer)) => {
                    proven.store(true, Relaxed);
                    if has_timed_out {
                        limit.note_write();
                    }
                    return Ok(Answer { message: answer.into_inner(), unclear });
                }
                Ok(Err(status)) if proven.load(Relaxed) => failure::answered(&status, &address),
                Ok(Err(status)) => failure::answered_first(&status, &address, self.tls),
                Err(_) => {
                    has_timed_out = true;
                    self.keep_token();
                    failure::no_answer(&address, Applied::Unknown)
                }
            };

            unclear |= failure.pending;
            match failure.cause {
                Cause::Member => {
                    tries -= 1;
                    self.change_member(generation);
                }
                Cause::Login if !logged_in_anew => {
                    logged_in_anew = true;
                    self.log_in_anew(generation);
                    continue;
                }
                _ => tries = 0,
            }

            if tries == 0 || self.clock.now() >= until {
                return Err(failure.after_unclear(unclear));
            }
        }
    }

    /// For each member of the URL, the ID of its cluster if it reports one, or the reason why it is unreachable.
    pub(crate) async fn clusters(&self) -> Vec<Result<Option<u64>, Failure>> {
        let ask = |member| async move {
            let (channel, token) = self.connect(member).await?;
            let mut request = Request::new(Default::default());
            if let Some(token) = token {
                request.metadata_mut().insert("token", token);
            }
            let status = api::call(channel, "/etcdserverpb.Maintenance/Status", request);
            let Ok(Ok(status)) = tokio::time::timeout(self.timeout, status).await else { return Ok(None) };
            Ok(api::StatusResponse::decode(status.into_inner()).ok().and_then(|status| Some(status.header?.cluster_id)))
        };
        join_all((0..self.members.len()).map(ask)).await
    }

    /// The current channel, or a new one.
    pub(crate) async fn channel(&self) -> Result<MemberChannel, Failure> {
        match self.current()? {
            Some(channel) => Ok(channel),
            // Boxed, because room for a TLS handshake in the future of every request would cost more than the request.
            None => boxed(self.connecting.run(|| self.current(), self.connect_to_any())).await,
        }
    }

    /// Gives up the channel of this generation. The next request goes to the next member.
    pub(crate) fn change_member(&self, generation: u64) {
        let mut current = self.current.lock();
        if current.generation == generation && current.channel.take().is_some() {
            current.member = (current.member + 1) % self.members.len();
            self.generations.send_replace(0);
        }
    }

    /// Completes when the client has given up the channel of this generation. Cancel safe.
    pub(crate) async fn given_up(&self, generation: u64) {
        // The sender is in `self`, so the wait cannot fail.
        let _ = self.generations.subscribe().wait_for(|current| *current != generation).await;
    }

    pub(crate) fn close(&self) {
        let mut current = self.current.lock();
        current.closed = true;
        self.logins.forget();
        current.channel = None;
        self.generations.send_replace(0);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.current.lock().closed
    }

    /// Gives up the channel of this generation. The next request connects to the same member.
    fn log_in_anew(&self, generation: u64) {
        let mut current = self.current.lock();
        if current.generation == generation {
            self.logins.forget();
            current.channel = None;
            self.generations.send_replace(0);
        }
    }

    /// Lets the next channels use the token of the current one, if a member has accepted it.
    fn keep_token(&self) {
        let current = self.current.lock();
        let proven = current.channel.as_ref().filter(|channel| channel.proven.load(Relaxed));
        if let Some(token) = proven.and_then(|channel| channel.token.clone()) {
            self.logins.keep(token);
        }
    }

    /// Tries each member once, beginning with the one whose turn it is. A slow try goes on beside the next one.
    fn connect_to_any(&self) -> BoxFuture<'_, Result<MemberChannel, Failure>> {
        Box::pin(async move {
            let first = self.current.lock().member;
            let mut worst = None;
            let mut untried = (first..first + self.members.len()).map(|member| member % self.members.len());
            let mut tries = FuturesUnordered::new();

            loop {
                tries.extend(untried.next().map(|member| async move { (member, self.connect(member).await) }));
                let Ok(ended) = tokio::time::timeout(self.connect_timeout.max(self.timeout), tries.next()).await else {
                    continue;
                };
                let Some((member, outcome)) = ended else { break };
                match outcome {
                    Ok((channel, token)) => return self.install(member, channel, token),
                    // The other members would refuse the login too.
                    Err(failure) if failure.cause != Cause::Member => return Err(failure),
                    Err(failure) => worst = Some(worst.unwrap_or(failure)),
                }
            }
            Err(worst.unwrap_or_else(failure::unexpected_reply))
        })
    }

    fn install(
        &self,
        member: usize,
        channel: Channel,
        token: Option<MetadataValue<Ascii>>,
    ) -> Result<MemberChannel, Failure> {
        let mut current = self.current.lock();
        if current.closed {
            return Err(Failure::closed());
        }
        (current.member, current.generation) = (member, current.generation + 1);
        let address = self.members[member].as_str().into();
        let proven = Arc::new(AtomicBool::new(token.is_some() && !self.logins.keeps_token()));
        let limit = Arc::new(AnswerLimit::new(self.timeout));
        let channel = MemberChannel { channel, generation: current.generation, address, proven, limit, token };
        current.channel = Some(channel.clone());
        self.generations.send_replace(current.generation);
        Ok(channel)
    }

    async fn connect(&self, member: usize) -> Result<(Channel, Option<MetadataValue<Ascii>>), Failure> {
        let address = &self.members[member];
        let endpoints = self.endpoints.newest();
        // The time limit of `Endpoint` covers neither the TLS handshake nor the search for the host's address.
        let channel = match tokio::time::timeout(self.connect_timeout, endpoints[member].connect()).await {
            Ok(Ok(channel)) => channel,
            Ok(Err(error)) => return Err(failure::connecting(&error, address, self.tls)),
            Err(_) => return Err(failure::no_answer(address, Applied::No)),
        };

        let Some(user) = &self.user else { return Ok((channel, None)) };
        if let Some(token) = self.logins.kept() {
            return Ok((channel, Some(token)));
        }

        let attempt = |password: Option<String>| {
            let login = AuthenticateRequest { name: user.clone(), password: password.unwrap_or_default() };
            self.logins.token(&endpoints[member], address, login)
        };
        let token = secret::log_in(self.password.as_ref(), attempt).await?;
        Ok((channel, Some(token)))
    }

    fn current(&self) -> Result<Option<MemberChannel>, Failure> {
        let current = self.current.lock();
        if current.closed { Err(Failure::closed()) } else { Ok(current.channel.clone()) }
    }
}

/// Gives a repeated request more time if the member lives and has a leader. A new channel does not show that, since the
/// host of a frozen member accepts connections.
async fn probe(member: MemberChannel) -> Infallible {
    tokio::time::sleep(member.limit.timeout() / 2).await;
    let request = member.request(Default::default());
    let refusal = api::call(member.channel, "/etcdserverpb.Maintenance/Status", request).await.err();
    // Some versions show their status only to root. They check for a leader first.
    if refusal.is_none_or(|refusal| refusal.code() == tonic::Code::PermissionDenied) {
        member.limit.note_connection();
    }
    pending().await
}
