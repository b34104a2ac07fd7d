//! The hosts and disks that a scenario gives its servers.

use std::{net::SocketAddr, sync::Arc};

use fencepost_servers::{Lan, Namespaces, Place, Side};

use crate::{
    cut::{no_cut, nothing_to_cut, reaches},
    stop::Stop,
};

/// The network and the disk of a store's servers, if they do not use those of the machine.
#[derive(Debug, Default)]
pub(crate) struct Hardware {
    /// A network in which each server is a host.
    pub(crate) lan: Option<Lan>,
    /// The namespaces in which a small disk for its data can be mounted.
    pub(crate) small_disk: Option<Namespaces>,
    /// Settings for a storm: for instance, Redis makes no failover just because the machine is slow.
    pub(crate) for_a_storm: bool,
}

/// A host for one server. Without a network of hosts, it is this machine.
pub(super) fn place(lan: Option<&Lan>) -> Result<Place, Stop> {
    let host = lan.map(Lan::host).transpose().map_err(Stop::NotInstalled)?;
    Ok(host.map_or_else(Place::default, |host| Place::on(Arc::new(host))))
}

/// A host for each of three servers.
pub(super) fn places(lan: &Lan) -> Result<Vec<Place>, Stop> {
    (0..3).map(|_| place(Some(lan))).collect()
}

/// Separates the two sides of a network, calls `then`, and checks that no connection crosses the cut.
pub(super) fn split(
    lan: &Lan,
    from: &Place,
    to: SocketAddr,
    then: impl FnOnce() -> Result<(), Stop>,
) -> Result<(), Stop> {
    let host = from.host().ok_or_else(|| Stop::NotInstalled("the server is on no host of its own".to_owned()))?;
    if !reaches(host, to)? {
        return Err(nothing_to_cut());
    }
    lan.split().map_err(Stop::NotInstalled)?;
    then()?;
    if reaches(host, to)? { Err(no_cut()) } else { Ok(()) }
}

/// Moves a server to the far side of its network, if it has a host of its own.
pub(super) fn move_away(place: &Place) -> Result<(), Stop> {
    place.host().map_or(Ok(()), |host| host.stand_on(Side::Far).map_err(Stop::NotInstalled))
}
