//! The baseline of Redis: bare commands to the master that has the key, over the same kind of connection as the
//! store's. A single server also gets them over a blocking socket. On Redlock they go to all servers, until a majority
//! has replied.

pub(crate) mod connection;
mod handover;
mod masters;
mod socket;

use std::process::{Command, Stdio};

use fencepost::{Error, Namespace, lock::Owner, url::StoreUrl};
use fencepost_redis::internal::{ClusterConfig, RedisConfig, RedlockConfig, SentinelConfig};
use redis::cmd;

use self::{
    connection::{TTL_MS, VALUE, failed, key, password},
    masters::Masters,
};
use crate::baseline::{Baseline, Commands, Measured, PeerCommand, THROUGHPUT};

const SCRIPT: &str = include_str!("compare_and_delete.lua");

/// Opens a connection for each bare operation.
pub(super) async fn open(url: StoreUrl, namespace: &Namespace) -> Result<Baseline, Error> {
    let prefix = format!("{namespace}:");
    match url.scheme() {
        "redlock" => {
            let RedlockConfig { nodes, .. } = RedlockConfig::from_url(url)?;
            let admin = Masters::all(&nodes).await?;
            let masters = Masters::all(&nodes).await?;
            let what = "SET NX PX and EVALSHA to all, until a majority has answered, same kind of connections";
            let commands = commands(what, &masters, &prefix, &load_script(&admin).await?).time_at_most(1.2);
            let message = round_trip("one round trip (SET) to all, until a majority has answered", masters, prefix);
            Ok(baseline(vec![commands.throughput_at_least(THROUGHPUT)], message, admin))
        }
        "redis+cluster" => {
            let config = ClusterConfig::from_url(url)?;
            of_masters(Masters::of_cluster(&config).await?, Masters::of_cluster(&config).await?, prefix, None).await
        }
        "redis+sentinel" => {
            let config = [masters::named(&SentinelConfig::from_url(url)?).await?];
            of_masters(Masters::all(&config).await?, Masters::all(&config).await?, prefix, None).await
        }
        _ => {
            let config = [RedisConfig::from_url(url)?];
            let admin = Masters::all(&config).await?;
            let masters = Masters::all(&config).await?;
            let [config] = config;
            let baseline = of_masters(admin, masters, prefix.clone(), Some(&config)).await?;
            // A user may have no permission for channels.
            let hand_over = handover::measured(&config, prefix.clone()).await.ok();
            let beside = Box::new(move |name: &str| redis_cli(&config, &key(&prefix, name)));
            Ok(Baseline { hand_over, beside: Some(beside), ..baseline })
        }
    }
}

/// `admin` reads the counters on separate connections, so that this does not delay the measured ones.
async fn of_masters(
    admin: Masters,
    masters: Masters,
    prefix: String,
    blocking: Option<&RedisConfig>,
) -> Result<Baseline, Error> {
    let hash = load_script(&admin).await?;
    let commands = commands("SET NX PX and EVALSHA, same kind of connection", &masters, &prefix, &hash);
    let mut cycles = vec![commands.time_at_most(1.10).throughput_at_least(THROUGHPUT)];
    if let Some(config) = blocking {
        cycles.push(socket::measured(config, prefix.clone(), hash)?);
    }
    let message = round_trip("one round trip (SET), same kind of connection", masters, prefix);
    Ok(baseline(cycles, message, admin))
}

fn baseline(cycles: Vec<Measured>, message: Measured, admin: Masters) -> Baseline {
    Baseline::new(cycles, message.time_at_most(super::HAND_OVER), async move || {
        let mut sum = Commands::default();
        for mut server in admin.connections() {
            let text: String = cmd("INFO").arg("commandstats").query_async(&mut server).await.map_err(failed)?;
            sum = sum.and(read_commands(&text));
        }
        Ok(Some(sum))
    })
}

/// `SET NX PX`, then the script. Each lock has a new random value, without which a late release would free the next
/// holder's lock.
fn commands(what: &'static str, masters: &Masters, prefix: &str, hash: &str) -> Measured {
    let masters = masters.clone();
    let prefix = prefix.to_owned();
    let hash = hash.to_owned();
    Measured::new(what, async move |name, until, samples| {
        let key = key(&prefix, name);
        let servers = masters.of(&key).await?;
        let commands = async || {
            let value = Owner::random()?.to_string();
            servers.ask(cmd("SET").arg(&key).arg(&value).arg("NX").arg("PX").arg(TTL_MS)).await?;
            servers.ask(cmd("EVALSHA").arg(&hash).arg(1).arg(&key).arg(&value)).await
        };
        samples.fill(until, commands).await
    })
}

fn round_trip(what: &'static str, masters: Masters, prefix: String) -> Measured {
    Measured::new(what, async move |name, until, samples| {
        let key = key(&prefix, name);
        let servers = masters.of(&key).await?;
        let set = async || servers.ask(cmd("SET").arg(&key).arg(VALUE).arg("PX").arg(TTL_MS)).await;
        samples.fill(until, set).await
    })
}

/// The commands with which a shell script would take the lock.
fn redis_cli(config: &RedisConfig, key: &str) -> PeerCommand {
    const LOCKED: &str =
        r#"redis-cli "$@" SET "$key" $$ NX PX 30000 && true && redis-cli "$@" EVAL "$script" 1 "$key" $$"#;
    let mut command = Command::new("sh");
    command.args(["-c", LOCKED, "sh", if config.is_socket() { "-s" } else { "-h" }, &config.host]);
    command.args(["-p", &config.port.to_string(), "-n", &config.database.to_string()]);
    command.args(config.user.iter().flat_map(|user| ["--user", user]));
    command.envs(password(config).map(|password| ("REDISCLI_AUTH", password)));
    command.env("key", key).env("script", SCRIPT).stdout(Stdio::null()).stderr(Stdio::null());
    PeerCommand { what: "redis-cli with two commands", command, goal: None }
}

/// Loads the release script on each master, and returns its hash.
async fn load_script(masters: &Masters) -> Result<String, Error> {
    let mut hash = String::new();
    for mut master in masters.connections() {
        hash = cmd("SCRIPT").arg("LOAD").arg(SCRIPT).query_async(&mut master).await.map_err(failed)?;
    }
    Ok(hash)
}

/// Adds up lines such as `cmdstat_evalsha:calls=12,usec=…`. It omits `INFO`, which the benchmark uses to read them.
fn read_commands(text: &str) -> Commands {
    let calls = text.lines().filter_map(|line| {
        let (name, rest) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
        Some((name, rest.split(',').next()?.parse::<u64>().ok()?))
    });
    calls.filter(|(name, _)| *name != "info").fold(Commands::default(), |sum, (name, calls)| {
        let script = if matches!(name, "eval" | "evalsha") { calls } else { 0 };
        Commands { scripts: sum.scripts + script, all: sum.all + calls }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_servers_counts_are_read_without_the_question() {
        let text = "# Commandstats\r\ncmdstat_set:calls=3,usec=9\r\ncmdstat_info:calls=7,usec=1\r\n\
                    cmdstat_evalsha:calls=2,usec=5,usec_per_call=2.50\r\n";
        let commands = read_commands(text);
        assert_eq!((commands.scripts, commands.all), (2, 5));
    }
}
