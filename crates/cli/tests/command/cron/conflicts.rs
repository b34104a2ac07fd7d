//! Hosts in different time zones, and different crontabs on one store.

use std::fs;

use super::{Host, path, write};
use crate::{
    schedules::daily,
    world::{World, eventually, finish},
};

#[test]
fn a_host_in_another_implied_zone_refuses_that_job_and_no_other() {
    let world = World::new();
    let (schedule, _) = daily();
    let in_zone = |zone, arguments: &[&str]| {
        let mut command = world.command(arguments);
        command.env("TZ", zone).env_remove("CRON_TZ");
        command
    };
    let call = |zone, flags: &[&str]| {
        let arguments = [&["run", "--schedule", &schedule], flags, &["nightly", "--", "echo", "ran"]].concat();
        finish(&mut in_zone(zone, &arguments))
    };
    call("UTC", &[]).with_code(0);
    let refused = call("Asia/Tokyo", &[]).with_code(78);
    assert!(refused.stdout.is_empty() && refused.stderr.contains("--time-zone UTC"), "{}", refused.stderr);
    assert!(world.finish(&["jobs", "--check"]).with_code(79).stdout.contains("refuses the job"));
    call("Asia/Tokyo", &["--time-zone=UTC"]).with_code(75);

    let crontab =
        format!("# fencepost: --name nightly\n{schedule} true\n# fencepost: --name often\n* * * * * * true\n");
    let start = |crontab: &str| {
        write(&world, crontab);
        Host::of(in_zone("Asia/Tokyo", &["cron", "--seconds"]).arg(path(&world)))
    };
    let host = start(&crontab);
    host.await_log("CRON_TZ=UTC");
    host.await_log("often: succeeded");
    assert!(!host.stop().contains("nightly: runs"));

    let _host = start(&format!("CRON_TZ=Asia/Tokyo\n{crontab}"));
    eventually(|| world.finish(&["jobs", "nightly"]).stdout.contains("in Asia/Tokyo"));
    assert!(!world.finish(&["jobs", "--check", "nightly"]).stdout.contains("refuses"));
}

/// A ready host of a crontab in this folder, which is also its job's directory.
fn host_in(world: &World, folder: &str, comment: &str) -> Host {
    let folder = world.directory.path().join(folder);
    fs::create_dir_all(&folder).unwrap();
    let file = folder.join("crontab");
    fs::write(&file, format!("HOME={}\n{comment}\n* * * * * * pwd\n", folder.display())).unwrap();
    let host = Host::of(world.command(&["cron", "--seconds", "--allowed-delay=1h"]).arg(file));
    host.await_log("ready:");
    host
}

fn has_conflict(world: &World) -> bool {
    world.finish(&["jobs", "--check", "--json"]).stdout.contains("share this job")
}

#[test]
fn two_crontabs_that_share_a_job_raise_an_alarm_until_one_of_them_stops() {
    let world = World::new();
    let shop = host_in(&world, "shop", "");
    shop.await_log("succeeded");
    let blog = host_in(&world, "blog", "");
    blog.await_log("share this job");
    let alarm = world.finish(&["jobs", "--check"]).with_code(79).stdout;
    assert!(["shop/crontab", "blog/crontab", "--name"].iter().all(|word| alarm.contains(word)), "{alarm}");
    blog.stop();
    assert!(!has_conflict(&world));
}

#[test]
fn a_new_release_folder_and_a_shared_name_raise_no_alarm() {
    for (folders, comment) in [(["releases/41", "releases/42"], ""), (["shop", "blog"], "# fencepost: --name a")] {
        let world = World::new();
        let [old, new] = folders.map(|folder| host_in(&world, folder, comment));
        let successes = || old.log().matches("succeeded").count() + new.log().matches("succeeded").count();
        let before = successes();
        eventually(|| successes() > before + 1);
        assert!(!has_conflict(&world));
        old.stop();
        new.await_log("succeeded");
        assert!(!new.stop().contains("share this job"));
    }
}
