//! Fencepost as a service: locks over HTTP, for programs in any language.
//!
//! Its interface is HTTP. This crate is not a public Rust API, so any release can change it.
//!
//! `fencepost serve` runs it. The manual has a page about it, docs/reference/http-service.md; the service describes
//! itself at `/openapi.json`.
//!
//! # Design
//!
//! **A client that holds a lock either stays connected or renews a detached lease.** An open connection is the simplest
//! lock that every language has, and the system closes it when the program dies. Programs that cannot keep one take a
//! detached lease. Rejected: sessions that a client opens first and refreshes, which are a third way to die.

mod app;
mod auth;
mod batches;
mod caller;
mod cancel;
mod cancellable;
mod capacity;
mod config;
mod connection;
mod cron_probes;
mod description;
mod elections;
mod events;
mod force;
mod frames;
mod guard;
mod health;
mod hold;
mod input;
mod jobs;
mod keep_alive;
mod known_leases;
mod labels;
mod leader;
mod leaderships;
mod leases;
mod listing;
mod multiplex;
mod name_labels;
mod names;
mod once;
mod os;
mod own_user;
mod page;
mod private_routes;
mod probes;
mod problem;
mod rewriting;
mod router;
mod server;
mod session_leases;
mod stopping;
mod streams;
mod tls;
mod token_file;
mod usage;
mod view;
mod watch;
mod watcher;

#[doc(hidden)]
pub use crate::{config::Private, cron_probes::CronProbes, server::AtEnd};
pub use crate::{
    config::{Config, Listen, Tls},
    leader::LeaderPage,
    problem::problems,
    server::Service,
};
