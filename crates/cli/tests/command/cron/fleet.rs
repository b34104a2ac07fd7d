//! Three hosts and 20 jobs, through deployments, kills and restarts of the store.

use std::{collections::BTreeMap, fs, thread, time::Duration};

use fencepost::clock::{BootClock, instant, wall_unix_ms};
use rustix::process::Signal;
use serde_json::Value;

use super::{Host, write};
use crate::world::{World, eventually};

const JOBS: usize = 20;
/// The time between two ticks.
const INTERVAL_MS: u64 = 30_000;
const FLAGS: [&str; 4] = ["--attempts=20", "--retry-pause=100ms", "--ttl=6s", "--stop-timeout=200ms"];
const OUTAGE: Duration = Duration::from_secs(3);

#[test]
#[ignore = "needs Redis; load; alone"]
fn each_tick_has_exactly_one_recorded_success() {
    let (server, world) = World::on_redis(&["--appendonly", "yes", "--appendfsync", "always"]);
    let job = |number| format!("*/30 * * * * * sleep 2; echo {number} $FENCEPOST_TICK >> done\n");
    write(&world, &(0..JOBS).map(job).collect::<String>());
    let start = || {
        let host = Host::start(&world, &FLAGS);
        host.await_log("ready:");
        host
    };
    let deploy = |hosts: &mut [Host; 3]| hosts.iter_mut().for_each(|host| _ = std::mem::replace(host, start()).stop());
    let restart_store = || {
        server.kill();
        thread::sleep(OUTAGE);
        server.launch();
    };
    let mut hosts = [(); 3].map(|()| start());
    let first = (wall_unix_ms(&BootClock) + 2000).next_multiple_of(INTERVAL_MS);
    let ticks = Vec::from_iter((0..5).map(|round| first + round * INTERVAL_MS));
    let mut seen = BTreeMap::new();
    for (round, &tick) in ticks.iter().enumerate() {
        thread::sleep(Duration::from_millis((tick - 500).saturating_sub(wall_unix_ms(&BootClock))));
        let is_running = |host: &Host| host.log().contains(&format!("runs the tick {}", instant(tick)));
        if round >= 2 {
            eventually(|| hosts.iter().any(is_running));
        }
        match round {
            // Across the tick, and then during its runs.
            0 | 2 => deploy(&mut hosts),
            1 | 3 => restart_store(),
            _ => {
                hosts.iter().for_each(|host| host.process.signal(Signal::KILL));
                hosts = [(); 3].map(|()| start());
            }
        }
        eventually(|| {
            thread::sleep(Duration::from_millis(500));
            seen.extend(history(&world));
            seen.values().filter(|run| run["tick_unix_ms"] == tick && run["outcome"] == "succeeded").count() >= JOBS
        });
    }
    drop(hosts.map(Host::stop));
    seen.extend(history(&world));

    let done = fs::read_to_string(world.directory.path().join("done")).unwrap();
    for tick in ticks {
        let runs = || seen.iter().filter(|(_, run)| run["tick_unix_ms"] == tick);
        let mut successes =
            Vec::from_iter(runs().filter(|(_, run)| run["outcome"] == "succeeded").map(|((job, _), _)| job));
        assert_eq!(successes.len(), JOBS, "{seen:#?}");
        successes.dedup();
        assert_eq!(successes.len(), JOBS, "{seen:#?}");
        assert!(
            (0..JOBS).all(|number| done.lines().any(|line| line == format!("{number} {}", instant(tick)))),
            "{done}"
        );
        println!("{}: {} runs, {} to their end", instant(tick), runs().count(), done.matches(&instant(tick)).count());
    }
    assert!(seen.values().any(|run| run["attempt"] != 1), "no fault has hit a run");
}

/// All recorded runs, by their job and their start.
fn history(world: &World) -> Vec<((String, u64), Value)> {
    let jobs: Vec<Value> = serde_json::from_str(&world.finish(&["jobs", "--json"]).with_code(0).stdout).unwrap();
    let runs = jobs.iter().flat_map(|job| job["runs"].as_array().unwrap().iter().map(move |run| (job, run)));
    runs.map(|(job, run)| ((job["name"].to_string(), run["started_unix_ms"].as_u64().unwrap()), run.clone())).collect()
}
