//! The hosts of a URL, and their ports.

use std::{fmt, net::Ipv6Addr, path::PathBuf};

use fencepost_core::{
    error::Error,
    url::{
        StoreUrl,
        settings::{address, invalid, split_port},
    },
};

use super::libpq::Settings;

const DEFAULT_PORT: u16 = 5432;

/// The address of one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Host {
    /// A host name or IP address, and a port.
    Tcp(String, u16),
    /// The directory of a Unix socket, such as `/run/postgresql`, and the port number in the socket's name.
    Socket(PathBuf, u16),
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Host::Tcp(host, port) => f.write_str(&address(host, *port)),
            Host::Socket(directory, port) => write!(f, "{}/.s.PGSQL.{port}", directory.display()),
        }
    }
}

/// A host's name, and its port if the URL gives one.
type Named = (String, Option<u16>);

/// The hosts of the URL. The ports can be given apart from the names: before the database, as in
/// `USER@:5433/DATABASE?host=/run/postgresql`, or in the option `port`.
pub(super) fn hosts(settings: &mut Settings<'_>) -> Result<Vec<Host>, Error> {
    let before = settings.url.hosts().to_vec();
    let stated = settings.url.take("host");
    let mut found = before.iter().map(|host| host_and_port(host)).collect::<Result<Vec<_>, _>>()?;
    if found.iter().all(|(name, _)| name.is_empty()) {
        let names = stated.or_else(|| settings.outside_url("host")).or_else(|| settings.outside_url("hostaddr"));
        let names = names.unwrap_or_else(|| "127.0.0.1".to_owned());
        let named = names.split(',').map(of_option).collect::<Result<Vec<_>, _>>()?;
        let ports = found.into_iter().map(|(_, port)| port).collect();
        found = with_ports(named, ports)?;
    } else if stated.is_some() {
        return Err(invalid("the URL gives the host twice"));
    }

    let stated = settings.url.take("port");
    if stated.is_some() && found.iter().any(|(_, port)| port.is_some()) {
        return Err(invalid("the URL gives the port twice"));
    }
    if let Some(ports) = stated.or_else(|| settings.outside_url("port")) {
        let ports = ports.split(',').map(|port| if port.is_empty() { Ok(None) } else { port_of(port).map(Some) });
        found = with_ports(found, ports.collect::<Result<_, _>>()?)?;
    }

    let host = |(name, port): Named| match (name, port.unwrap_or(DEFAULT_PORT)) {
        (name, _) if name.is_empty() => Err(invalid("a host in the URL is not written as HOST or HOST:PORT")),
        (name, port) if name.starts_with('/') => Ok(Host::Socket(name.into(), port)),
        (name, port) => Ok(Host::Tcp(name, port)),
    };
    found.into_iter().map(host).collect()
}

/// Adds the ports. A single one counts for all hosts that have none.
fn with_ports(hosts: Vec<Named>, ports: Vec<Option<u16>>) -> Result<Vec<Named>, Error> {
    let all = match ports[..] {
        [] => vec![None; hosts.len()],
        [port] => vec![port; hosts.len()],
        _ if ports.len() == hosts.len() => ports,
        _ => return Err(invalid(format!("the URL gives {} hosts and {} ports", hosts.len(), ports.len()))),
    };
    Ok(hosts.into_iter().zip(all).map(|((name, known), port)| (name, known.or(port))).collect())
}

/// One host of the option `host`, where an IPv6 address needs no brackets.
fn of_option(text: &str) -> Result<Named, Error> {
    match text.starts_with('/') || text.parse::<Ipv6Addr>().is_ok() {
        true => Ok((text.to_owned(), None)),
        false => host_and_port(text),
    }
}

fn host_and_port(text: &str) -> Result<Named, Error> {
    let (host, port) = split_port(text)?;
    // Decodes percent signs, since the directory of a socket is written with %2F here.
    let host = StoreUrl::parse(&format!("host:{host}"))?.path().to_owned();
    Ok((host, port.map(port_of).transpose()?))
}

fn port_of(text: &str) -> Result<u16, Error> {
    let port = text.parse().ok().filter(|port| *port > 0);
    port.ok_or_else(|| invalid("the port in the URL must be a number from 1 to 65535"))
}
