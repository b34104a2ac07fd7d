//! The schemes of other clients, and their ways to say where a server is. Parsing turns them into Fencepost's own, so
//! that no front end has to know them.

use std::borrow::Cow;

use super::{
    SEPARATE_OPTIONS, StoreUrl,
    dialect::{Dialect, Meaning, OFF, ON, is_among},
    has_secret_inside,
    settings::invalid,
};
use crate::error::Error;

/// Each scheme of Fencepost, and what others call it.
const SCHEMES: [(&str, &str); 10] = [
    ("postgres", "pgsql psql pg postgis timescale timescalegis pdo-pgsql pdo_pgsql"),
    ("postgres", "ecto pgx pgx4 pgx5 postgres+advisory postgresql+advisory pgsql+advisory"),
    ("mysql", "mysql2 trilogy mysqli mysqlgis mysql-connector pdo-mysql pdo_mysql"),
    ("redis", "valkey rediscache hiredis tcp"),
    ("redis", SOCKETS),
    ("rediss", "valkeys tls redis+ssl redis+tls"),
    ("redis+sentinel", "sentinel valkey+sentinel"),
    ("rediss+sentinel", "valkeys+sentinel"),
    ("redis+cluster", "valkey+cluster"),
    ("rediss+cluster", "valkeys+cluster"),
];

/// The schemes whose path is a Unix socket of Redis.
const SOCKETS: &str = "unix socket redis+socket redis+unix redis-socket valkey+unix";

/// SQLAlchemy's `DATABASE+DRIVER`. With any word as a driver, a misspelt `postgres+session` would pass.
const DRIVERS: [(&str, &str); 3] = [
    ("postgres postgresql", "psycopg psycopg2 psycopg2cffi psycopg_async asyncpg aiopg pg8000"),
    ("mysql mariadb", "mysqldb pymysql aiomysql asyncmy cymysql"),
    ("mysql mariadb", "mysqlconnector mariadbconnector"),
];

/// The options that say where a Redis is.
const REDIS: &Dialect = &[
    ("database dbindex virtual_host", Meaning::Alias("db")),
    ("redis_sentinel sentinel_master", Meaning::Alias("master_name")),
    ("ssl", Meaning::Values(&[(ON, "tls=yes"), (OFF, "")])),
    ("scheme", Meaning::Values(&[("tls", "tls=yes"), ("tcp", "")])),
];

/// Rewrites the notations that are not plain URLs: JDBC's prefix, and Celery's prefix and list of sentinels.
pub(super) fn unwrap(text: &str) -> Cow<'_, str> {
    if let Some(inner) = text.strip_prefix("jdbc:") {
        // JDBC decodes options as a form.
        let (place, options) = inner.split_once('?').unwrap_or((inner, ""));
        return format!("{place}?{}", options.replace('+', "%20")).into();
    }
    if text.starts_with("sentinel://") {
        return join_sentinels(text).map_or(text.into(), Cow::Owned);
    }
    text.strip_prefix("db+").unwrap_or(text).into()
}

/// Turns `sentinel://A/1;sentinel://B/1` into `sentinel://A,B/1`. `None` if their databases differ.
fn join_sentinels(text: &str) -> Option<String> {
    let options = text.rsplit_once('?').map_or("", |(_, options)| options);
    let list = text.replace(&format!("?{options}"), "");
    let urls = list.strip_prefix("sentinel://")?.trim_end_matches(';').split(";sentinel://");
    let (hosts, mut paths): (Vec<_>, Vec<_>) = urls.map(|url| url.split_once('/').unwrap_or((url, ""))).unzip();
    paths.dedup();
    let [path] = paths[..] else { return None };
    Some(format!("sentinel://{}/{path}?{options}", hosts.join(",")))
}

/// Replaces another client's scheme by our own. For Redis, it also moves the hosts, the socket, the topology and TLS to
/// the places in the URL where the store expects them.
pub(super) fn normalise(mut url: StoreUrl) -> Result<StoreUrl, Error> {
    let written = url.scheme.clone();
    url.scheme = own_scheme(&written).to_owned();
    if is_redis(&url.scheme) {
        url.translate(REDIS)?;
        check_shown_options(&url)?;
        take_listed_hosts(&mut url);
        take_socket(&mut url, &written)?;
        take_topology(&mut url, &written)?;
        if url.option("tls").is_some_and(|tls| is_among(ON, tls)) {
            url.take("tls");
            if !url.scheme.starts_with("rediss") {
                url.scheme = url.scheme.replace("redis", "rediss");
            }
        }
    }
    Ok(url)
}

pub(super) fn is_redis(scheme: &str) -> bool {
    SCHEMES.iter().any(|(ours, _)| *ours == scheme && ours.starts_with("redis"))
}

/// Like [`is_redis`], for a scheme as the user wrote it. False if the path is a socket.
pub(super) fn is_redis_over_tcp(written: &str, path: &str) -> bool {
    is_redis(own_scheme(&written.to_ascii_lowercase())) && !is_among(SOCKETS, written) && !path.contains("sock")
}

fn own_scheme(written: &str) -> &str {
    if let Some((database, driver)) = written.split_once('+')
        && DRIVERS.iter().any(|(databases, drivers)| is_among(databases, database) && is_among(drivers, driver))
    {
        return database;
    }
    SCHEMES.iter().find(|(_, others)| is_among(others, written)).map_or(written, |(ours, _)| ours)
}

/// Messages show the master's name and the socket, so neither may contain a secret.
fn check_shown_options(url: &StoreUrl) -> Result<(), Error> {
    for option in ["master_name", "socket"] {
        if url.option(option).is_some_and(has_secret_inside) {
            return Err(
                invalid(format!("a secret would be a part of the URL option `{option}`")).advise(SEPARATE_OPTIONS)
            );
        }
    }
    Ok(())
}

/// Symfony's `redis:?host[A:1]&host[B:2]`.
fn take_listed_hosts(url: &mut StoreUrl) {
    url.options.retain(|option, _| {
        let host = option.strip_prefix("host[").and_then(|rest| rest.strip_suffix(']'));
        url.hosts.extend(host.map(str::to_owned));
        host.is_none()
    });
}

/// Moves a socket from the path into the option `socket`. Symfony writes `redis:///run/redis.sock/DATABASE`.
fn take_socket(url: &mut StoreUrl, written: &str) -> Result<(), Error> {
    let is_file = url.hosts.is_empty() && url.path.starts_with('/');
    let (socket, database) = if is_among(SOCKETS, written) {
        if !is_file {
            return Err(invalid("the URL names no socket").advise("write three slashes: unix:///run/redis/redis.sock"));
        }
        (url.path.as_str(), "")
    } else if is_file && url.path.contains("sock") {
        url.path.rsplit_once('/').filter(|(_, last)| last.parse::<u32>().is_ok()).unwrap_or((&url.path, ""))
    } else {
        return Ok(());
    };
    let socket = socket.to_owned();
    url.path = if database.is_empty() { String::new() } else { format!("/{database}") };
    url.set("socket", socket)
}

/// Moves the options that ask for Sentinel or Cluster into the scheme and the path.
fn take_topology(url: &mut StoreUrl, written: &str) -> Result<(), Error> {
    if url.take_switch("redis_cluster")? == Some(true) && !url.scheme.ends_with("+cluster") {
        url.scheme += "+cluster";
    }
    if let Some(service) = url.take("master_name") {
        url.scheme = format!("{}+sentinel", url.scheme.trim_end_matches("+sentinel"));
        url.path = format!("/{service}{}", url.path.trim_end_matches('/'));
    } else if written == "sentinel" {
        return Err(invalid("the URL does not say what the sentinels call the master")
            .advise("add `?master_name=NAME`, with the name after `sentinel monitor` in sentinel.conf"));
    }
    Ok(())
}
