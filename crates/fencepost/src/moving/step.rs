//! The steps in which clients use two stores: how a URL names them, and what both stores can do.

use fencepost_core::{
    capabilities::{Capabilities, Class, FenceSource, FreedOnDeath, Order},
    error::Error,
    url::{
        StoreUrl,
        settings::{host_and_port, invalid},
    },
};

/// The steps in which clients use both stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The URL names the old store, and the new one in `moving_to`.
    Two,
    /// The URL names the new store, and the old one in `moving_from`.
    Three,
}

impl Step {
    /// Returns the old and the new store. `main` is the one that the URL names first.
    pub(super) fn old_and_new<T>(self, main: T, other: T) -> (T, T) {
        if self == Self::Two { (main, other) } else { (other, main) }
    }
}

/// The options that can say where a store is, with their defaults where the environment has no say in them.
const PLACE: [(&str, Option<&str>); 9] = [
    ("db", Some("0")),
    ("schema", Some("fencepost")),
    ("account", None),
    ("endpoint", None),
    ("dbname", None),
    ("host", None),
    ("port", None),
    ("service", None),
    ("socket", None),
];

/// Removes the other store from the URL of a client that moves, and returns it.
///
/// # Errors
/// [`InvalidInput`](fencepost_core::error::ErrorKind::InvalidInput) if it is not a URL, or both URLs lead to the same
/// server.
pub(crate) fn take_other(url: &mut StoreUrl) -> Result<Option<(Step, StoreUrl)>, Error> {
    let options = [("moving_to", Step::Two), ("moving_from", Step::Three)];
    let Some((step, other)) = options.into_iter().find_map(|(option, step)| Some((step, url.take(option)?))) else {
        return Ok(None);
    };
    let other = StoreUrl::parse(&other)?;
    let is_redlock = [url.scheme(), other.scheme()].iter().any(|scheme| scheme.starts_with("redlock"));
    let is_same = match (redis_databases(url), redis_databases(&other)) {
        (Some(ours), Some(theirs)) => ours.iter().any(|database| theirs.contains(database)),
        _ => is_same_place(url, &other),
    };

    if is_same {
        return Err(if is_redlock {
            invalid("a server of the Redlock is also in the other store, so they cannot be two stores").advise(
                "give the Redlock another database, as in redlock://A,B,C/1, or replace one of its servers at a time",
            )
        } else {
            invalid("the URL names the same store as old and as new")
                .advise("name two different stores; write an option in which they differ into both URLs")
        });
    }
    Ok(Some((step, other)))
}

fn is_same_place(url: &StoreUrl, other: &StoreUrl) -> bool {
    let (store, hosts) = servers(url);
    let (other_store, other_hosts) = servers(other);
    let shares_host = hosts.iter().any(|host| other_hosts.contains(host)) || hosts == other_hosts;
    let same_path = url.path().trim_end_matches('/') == other.path().trim_end_matches('/');
    let same_options = PLACE.iter().all(|(option, default)| {
        let of = |url: &StoreUrl| url.clone().take(option).or(default.map(str::to_owned));
        of(url).zip(of(other)).is_none_or(|(one, two)| one == two)
    });
    store == other_store && shares_host && same_path && same_options
}

/// The kind of store and its hosts, the same for all spellings.
fn servers(url: &StoreUrl) -> (&str, Vec<String>) {
    let (store, default_port) = match url.scheme() {
        "postgres" | "postgresql" => ("postgres", ":5432"),
        "mysql" | "mariadb" => ("mysql", ":3306"),
        other => (other, ""),
    };
    (store, url.hosts().iter().map(|host| host.strip_suffix(default_port).unwrap_or(host).to_owned()).collect())
}

/// The servers of a single Redis or a Redlock, each with the number of its database. Both have the same keys there.
fn redis_databases(url: &StoreUrl) -> Option<Vec<((String, u16), u32)>> {
    let number = url.clone().take("db").unwrap_or_else(|| url.path().trim_matches('/').to_owned());
    let databases = url.hosts().iter().map(|host| Some((host_and_port(host, 6379).ok()?, number.parse().unwrap_or(0))));
    let is_redis = ["redis", "rediss", "redlock", "redlocks"].contains(&url.scheme()) && !url.hosts().is_empty();
    is_redis.then(|| databases.collect())?
}

/// The name of the two stores in their capabilities, which messages and the metrics label `store` show.
const PAIR: &str = "a pair of stores";

/// The capabilities that both stores have.
pub(crate) fn capabilities(step: Step, main: &Capabilities, other: &Capabilities) -> Capabilities {
    let (old, new) = step.old_and_new(main, other);
    let fence = match (old.fence, new.fence) {
        (FenceSource::Issued(_), FenceSource::Issued(_)) if old.cells => FenceSource::Issued("one of the two stores"),
        (FenceSource::Issued(_), FenceSource::Issued(_)) => {
            FenceSource::None("the old store has no cells, in which clients agree on whose fences count")
        }
        (FenceSource::None(_), _) => FenceSource::None("the old store issues none"),
        (_, FenceSource::None(_)) => FenceSource::None("the new store issues none"),
    };
    let is = |class: Class| old.class == class && new.class == class;

    Capabilities {
        class: if is(Class::Correctness) { Class::Correctness } else { Class::Efficiency },
        scope: if main.scope.is_empty() { other.scope } else { main.scope },
        fence,
        expires: old.expires || new.expires,
        // The earlier of the two, since clients of steps 1 and 4 ask only one store.
        freed_on_death: if new.freed_on_death == FreedOnDeath::AtOnce {
            new.freed_on_death
        } else {
            old.freed_on_death
        },
        wakes_by: new.wakes_by,
        order: match (old.order, new.order) {
            (Order::FirstCome(_), Order::FirstCome(_)) => Order::FirstCome("clients of the next step can pass"),
            _ => Order::None,
        },
        tells_deletion: old.tells_deletion && new.tells_deletion,
        shared: old.shared && new.shared,
        tied_to_client: !old.any_client_renews() || !new.any_client_renews(),
        in_process: old.in_process || new.in_process,
        partial_losses: true,
        precision: old.precision.max(new.precision),
        reads_at_once: old.reads_at_once.min(new.reads_at_once),
        ..Capabilities::new(PAIR, if step == Step::Two { "OLD?moving_to=NEW" } else { "NEW?moving_from=OLD" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_option_can_tell_two_stores_apart() {
        let other_of = |url| take_other(&mut StoreUrl::parse(url).unwrap());
        other_of("postgres:///shop?host=a&moving_to=postgres:///shop?host=b").unwrap();
        other_of("redis://h?moving_to=redis://h?db=2").unwrap();
        other_of("redis://h?db=1&timeout=1s&moving_to=redis://h?db=1").unwrap_err();
        other_of("redis://h?db=0&moving_to=redis://h").unwrap_err();
        other_of("valkey://h/1?moving_to=tcp://h?database=1").unwrap_err();
        other_of("postgres://h/shop?moving_to=jdbc:postgresql://h:5432/shop").unwrap_err();
    }
}
