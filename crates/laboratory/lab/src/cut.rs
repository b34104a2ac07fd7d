//! How the laboratory cuts networks: with network namespaces if it has the permissions, otherwise with relays.
//!
//! # Design
//!
//! **With namespaces, each server and each client is a host with a cable, and the laboratory unplugs the cable.**
//! Packets vanish, and no side receives a FIN or a RST. The kernel's own retransmissions are more realistic than any
//! relay. Servers that know each other's addresses need no relay.
//!
//! **A relay needs no permissions, so every machine can run the scenario.** A relay drops bytes, and hides that a
//! connection has closed. In front of a member of a cluster, it asks the kernel which other member has connected. The
//! history says how the laboratory cut the network and why, and a test compares the verdicts of both ways. Relays
//! always make the other network faults, such as a late reply or a repeated request.

use std::net::SocketAddr;

use fencepost_servers::{Host, Namespaces};

use crate::stop::Stop;

/// How the user wants networks to be cut.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Wish {
    /// Network namespaces if possible, otherwise relays.
    #[default]
    Either,
    /// Only network namespaces. Without them, a cell is not run.
    Namespaces,
    /// Only relays.
    Relays,
}

/// How networks are cut in this run.
#[derive(Clone, Debug)]
pub enum CutBy {
    /// Each server and each client has a network namespace of its own.
    Namespaces(Namespaces),
    /// Relays between clients and servers drop the data.
    Relays {
        /// The reason why the laboratory uses no namespaces.
        why: String,
    },
    /// Not at all: the user asked for namespaces, and there are none.
    Nothing {
        /// The reason why there are no namespaces.
        why: String,
    },
}

impl CutBy {
    /// Chooses as the user wishes. With namespaces, this thread and all threads that it starts from now on move into
    /// them. So call this before you start the runtime that runs scenarios.
    pub fn choose(wish: Wish) -> Self {
        if wish == Wish::Relays {
            return CutBy::Relays { why: "relays were asked for".to_owned() };
        }
        match Namespaces::enter() {
            Ok(within) => CutBy::Namespaces(within),
            Err(why) if wish == Wish::Namespaces => CutBy::Nothing { why },
            Err(why) => CutBy::Relays { why: format!("no privileges for network namespaces: {why}") },
        }
    }

    /// The namespaces, in which the laboratory can mount disks.
    ///
    /// # Errors
    /// [`Stop::NotInstalled`] if there are none.
    pub(crate) fn namespaces(&self) -> Result<Namespaces, Stop> {
        match self {
            CutBy::Namespaces(within) => Ok(*within),
            CutBy::Relays { why } | CutBy::Nothing { why } => Err(Stop::NotInstalled(format!(
                "a small disk is mounted in namespaces of our own, and there are none: {why}"
            ))),
        }
    }

    /// The choice in a sentence.
    pub fn said(&self) -> String {
        match self {
            CutBy::Namespaces(_) => "networks are cut by the kernel, between network namespaces".to_owned(),
            CutBy::Relays { why } => format!("{why}; cut by relays instead"),
            CutBy::Nothing { why } => format!("no privileges for network namespaces: {why}"),
        }
    }
}

/// Whether a host reaches a server.
pub(crate) fn reaches(host: &Host, server: SocketAddr) -> Result<bool, Stop> {
    host.reaches(server).map_err(|error| Stop::NotInstalled(format!("nobody can look from a host: {error}")))
}

pub(crate) fn nothing_to_cut() -> Stop {
    Stop::NotInstalled("nothing passed there before the cut".to_owned())
}

pub(crate) fn no_cut() -> Stop {
    Stop::Ineffective("connections are made across the cut".to_owned())
}
