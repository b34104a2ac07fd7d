//! The command with real processes: what it promises to its caller and to the next waiter.
#![allow(missing_docs, clippy::unwrap_used)]
// The tests use `Instant` to measure durations against wide margins. It decides no deadline.
#![allow(clippy::disallowed_methods)]

mod advice;
mod buckets;
mod configuration;
mod connecting;
mod containers;
mod crashes;
mod cron;
mod doctor;
mod election;
mod environment;
mod exit_codes;
mod fences;
mod health_checks;
mod histories;
mod jobs;
mod kubernetes;
mod lab;
mod late_losses;
mod leader_page;
mod listing;
mod loss;
mod many_names;
mod mysql;
mod once;
#[cfg(not(fencepost_portable))]
mod ordinary_scripts;
mod outages;
mod overlap;
mod packaging;
mod page_examples;
mod passwords;
mod paused;
mod periods;
#[cfg(fencepost_portable)]
mod portable;
mod postgres;
mod redis;
mod refused_servers;
mod reruns;
mod schedules;
mod scripts;
mod serve;
mod short_faults;
mod signals;
mod stderr;
mod stored_data;
mod stores;
mod storm;
mod strict_tables;
mod terminal;
mod three_hosts;
mod together;
mod workers;
mod world;
