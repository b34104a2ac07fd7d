//! What a host that stops without `--stop-timeout` waits for.

use std::fs;

use rustix::process::Signal;

use super::{Host, runs, write};
use crate::{schedules::daily, world::World};

/// A daily line whose latest tick is still to be run. It goes on until the file `done-NAME` exists.
fn line(world: &World, name: &str, attempts: u32) -> String {
    let (schedule, _) = daily();
    // After an earlier tick on this schedule, a starting host catches up on the latest one.
    let job = serde_json::json!({"ticks": [{
        "tick_unix_ms": 0, "attempt": 1, "schedule": schedule, "time_zone": "UTC", "grant": 5,
        "by": {"host": "h", "pid": 7, "user": "u"},
    }]});
    store(world, &format!("ticks/{name}"), &job.to_string());
    format!(
        "# fencepost: --name {name} --attempts {attempts} --allowed-delay 1d\n\
         {schedule} echo; until test -e done-{name}; do sleep 0.2; done\n"
    )
}

fn store(world: &World, key: &str, json: &str) {
    use fencepost_core::cells::{Change, Expected};

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let locks = fencepost::Locks::open(&world.store).await.unwrap();
        let change = Change::write(fencepost::LockName::new(key).unwrap(), Expected::Absent, json.as_bytes()).unwrap();
        locks.store().cells().unwrap().change(&change).await.unwrap();
    });
}

#[test]
#[ignore = "timed"]
fn a_run_may_finish_unless_another_attempt_would_repeat_it_or_a_second_signal_comes() {
    let world = World::new();
    let jobs = [("once", 1), ("paused", 3), ("repeated", 3), ("endless", 1)];
    write(&world, &String::from_iter(jobs.map(|(name, attempts)| line(&world, name, attempts))));
    let mut host = Host::start(&world, &[]);
    for _ in jobs {
        host.process.line();
    }
    world.finish(&["pause-job", "paused", "--for=1h"]).with_code(0);

    host.process.signal(Signal::TERM);
    host.await_log("repeated: failed after");
    for name in ["once", "paused"] {
        host.await_log(&format!("{name}: nobody would repeat this run"));
        fs::write(world.directory.path().join(format!("done-{name}")), "").unwrap();
        host.await_log(&format!("{name}: succeeded"));
    }
    host.stop();
    assert_eq!(
        jobs.map(|(name, _)| runs(&world, name)[0]["outcome"].clone()),
        ["succeeded", "succeeded", "failed", "failed"]
    );
}
