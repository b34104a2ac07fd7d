//! How waiters learn that it is their turn, and holders that they lost the lock. Each client has one task for messages,
//! for any number of locks (W2).
//!
//! A release hands the lock to the first waiter in the same transaction, and sends it a message. A lost message costs
//! at most [`CHECK_EVERY`]: the task checks all claims that often, and passes on locks whose leases have ended.
//!
//! # Design
//!
//! **Messages come on the connection for statements.** The server delivers them between two statements, and a waiter
//! must confirm its turn on that connection anyway. Rejected: a connection of their own. It halves the number of
//! clients that a server admits, and after a restart it competes with the connections that renew leases.
//!
//! **An advisory lock shows which clients listen.** A connection takes one when it first listens. A release tries that
//! lock to find out whether a waiter can be reached; if not, it passes the waiter over. Rejected: heartbeats in a
//! table, with a write every few seconds for each waiting client; `pg_stat_activity`, which copies the state of every
//! session.
//!
//! **A client that misses an offer gets a roll call** (`call_roll` in `queue.sql`), since a frozen client keeps that
//! lock. Unless it answers, its other waiters are passed over too, and keep their places for ten seconds.
//!
//! **Two numbers identify a client's advisory lock.** The first is the number of our table in the database, so no other
//! schema uses it, and no other program that follows the same custom. The second is random for leases. For
//! `mode=session` it comes from a counter in `state`, which repeats after a billion: a random number could repeat that
//! of a dead session, and then the grants of that session would count as held again. A number whose lock is taken
//! already is skipped. Rejected: comparing with all rows when a session begins, which reads the whole table or needs an
//! index that every acquire would have to change. A program that takes our table's number on purpose can make a dead
//! session look alive; so can anybody who may write to the tables.
//!
//! **`mode=session` uses the same rows, for as long as a connection lives.** The row has the number of the connection's
//! advisory lock, and a client that wants the lock tries that one. So these locks have a fence, a queue, a name and a
//! holder in listings; they can be broken, exclude leases of the same name, and a thousand of them need one connection.
//! The holder trusts its grant for 15 s after the last answer on that connection. The server, whose timeouts we set,
//! notices a client that vanished after 35 s at the earliest. Rejected: one advisory lock for each name. Two names can
//! have the same 64-bit key, a session can take the same lock twice, listings show no names, and a server has room for
//! some thousands. Also rejected: a blocking `pg_advisory_lock`, whose waiter delays vacuum and concurrent index
//! builds, and where `lock_timeout` can report a timeout for a lock that was granted.

mod checks;
mod demand;
mod listener;
mod subscription;

pub(crate) use self::{
    demand::{keep_listening, listen, listen_if_it_lasts},
    listener::{CHECK_EVERY, POLL_EVERY, pooler},
};
use crate::{
    client::{Client, Messages},
    failure::Failure,
};

/// Waits until the client gets messages or knows that it will get none. The caller [keeps](keep_listening) it
/// listening.
pub(crate) async fn messages(client: &Client) -> Result<Messages, Failure> {
    let mut messages = client.messages.subscribe();
    let known = messages.wait_for(|messages| !matches!(messages, Messages::Disconnected(_)));
    let known = tokio::select! {
        biased;
        () = client.claims.closed.wait() => return Err(Failure::closed()),
        known = tokio::time::timeout(client.connection.connect_timeout(), known) => known,
    };
    match known {
        Ok(Ok(messages)) => return Ok(messages.clone()),
        Ok(Err(_)) => return Err(Failure::closed()),
        Err(_) => {}
    }

    match &*client.messages.borrow() {
        Messages::Disconnected(Some(failure)) => Err(failure.clone()),
        _ => {
            let message = "the client could not connect to PostgreSQL to receive messages";
            Err(Failure::unavailable(message))
        }
    }
}
