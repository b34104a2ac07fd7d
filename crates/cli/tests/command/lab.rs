//! `lab run` and `lab list`: the scenarios, their reports, and what an interrupted laboratory leaves behind.

mod twice;

use std::{
    fs,
    os::unix::{fs::PermissionsExt, process::CommandExt},
};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use crate::world::{LONG, Running, World, ends_within, eventually, finish, is_alive};

#[test]
#[ignore = "needs Debian's servers"]
fn a_scenario_is_played_reported_and_rendered_again() {
    let world = World::new();
    let out = world.directory.path().join("out");
    let out = out.to_str().unwrap();
    let played = world.finish(&["lab", "run", "kleppmann-pause", "--store", "file", "--seed", "3", "--out", out]);
    assert_eq!(played.code, 0, "{}", played.stderr);
    assert!(played.stdout.starts_with("OVERLAP-FENCED "), "{}", played.stdout);
    let history = format!("{out}/kleppmann-pause.file.3.jsonl");
    let checked = world.finish(&["lab", "check", &history]);
    assert_eq!(checked.code, 42, "{}", checked.stdout);
    assert!(checked.stdout.contains("rejected a late operation of a"), "{}", checked.stdout);

    let page = fs::read_to_string(format!("{out}/report.html")).unwrap();
    fs::remove_file(format!("{out}/report.html")).unwrap();
    assert_eq!(world.finish(&["lab", "report", out]).code, 0);
    assert_eq!(fs::read_to_string(format!("{out}/report.html")).unwrap(), page, "the same from the files alone");
    let page = page.replace("http://www.w3.org/2000/svg", "");
    for outside in ["http:", "https:", "src=", "<script", "@import", "url("] {
        assert!(!page.contains(outside), "{outside} reaches outside of the page");
    }
}

#[test]
#[ignore = "needs Redis"]
fn a_history_has_one_verdict_and_says_apart_whether_the_data_stayed_right() {
    let world = World::new();
    let out = world.directory.path().join("out");
    let out = out.to_str().unwrap();
    let run = ["lab", "run", "--json", "snapshot-restored", "--store", "redis", "--out", out];
    let mut played: serde_json::Value = serde_json::from_str(&world.finish(&run).with_code(0).stdout).unwrap();
    for (subject, is_intact) in [("redis", false), ("redis/fenced", true)] {
        let cell = played.as_array_mut().unwrap().iter_mut().find(|cell| cell["subject"] == subject).unwrap();
        let history = format!("{out}/{}", cell["trials"][0]["history"].as_str().unwrap());
        let checked = world.finish(&["lab", "check", "--json", &history]).with_code(40);
        let checked: serde_json::Value = serde_json::from_str(&checked.stdout).unwrap();
        for result in [&*cell, &checked] {
            let facts = serde_json::json!([result["verdict"], result["two_holders"], result["data_intact"]]);
            assert_eq!(facts, serde_json::json!(["DOUBLE-GRANT", true, is_intact]), "{result}");
        }
        cell["trials"][0]["verdict"] = "OVERLAP-FENCED".into(); // as in older results
    }

    let report = |results: String| {
        fs::write(format!("{out}/results.json"), results).unwrap();
        world.finish(&["lab", "report", out]).with_code(0);
        fs::read_to_string(format!("{out}/report.md")).unwrap()
    };
    let corrected = report(played.to_string());
    assert!(corrected.contains("**DOUBLE-GRANT, data safe**"), "{corrected}");

    let (_, advice) = corrected.split_once("## What to do\n").expect(&corrected);
    assert!(advice.contains("1. **Turn on fences for Redis.**") && !advice.contains(['<', '&']), "{advice}");
    let matrix = corrected.lines().find(|line| line.starts_with("| scenario |")).unwrap();
    assert!(matrix.contains("fence=clock"), "{corrected}");
    for unrelated in ["./test --all", "Kubernetes", "Redlock", "reasons for a dash"] {
        assert!(!corrected.contains(unrelated), "{corrected}");
    }

    // The expected verdict does not excuse damaged data.
    let damaged = report(played.to_string().replace(".redis-fenced.", ".redis."));
    assert!(damaged.contains("expected DOUBLE-GRANT, data safe"), "{damaged}");
}

#[test]
#[ignore = "needs Redis"]
fn a_counter_that_goes_back_shows_the_rejected_holder_in_the_terminal_and_in_the_timeline() {
    let world = World::new();
    let out = world.directory.path().join("out");
    let played = world.finish(&["lab", "run", "counter-goes-back", "--out", out.to_str().unwrap()]).with_code(0);
    for harm in ["rejected the rightful holder", "after it had accepted fence 7"] {
        assert!(played.stdout.contains(harm), "{}", played.stdout);
    }
    let drawing = fs::read_to_string(out.join("counter-goes-back.sentinel-counter.svg")).unwrap();
    for label in [">fence 7<", ">rejects fence 2, has seen 7<"] {
        assert!(drawing.contains(label), "{drawing}");
    }
}

#[test]
#[ignore = "timed"]
fn a_report_has_all_runs_of_its_folder_and_a_run_without_one_says_how_to_get_it() {
    let world = World::new();
    let played = world.finish(&["lab", "run", "restart-without-data", "--store", "file"]).with_code(0);
    assert!(played.stderr.contains("--out DIR"), "{}", played.stderr);

    let out = world.directory.path().join("out");
    let results = out.join("results.json");
    let run = |scenario: &str, seed: &str| {
        let run = ["lab", "run", scenario, "--store", "file", "--seed", seed, "--out", out.to_str().unwrap()];
        world.finish(&run).with_code(0).stderr
    };
    let page = || fs::read_to_string(out.join("report.html")).unwrap();
    for (scenario, seed) in [("restart-without-data", "1"), ("kleppmann-pause", "1"), ("restart-without-data", "2")] {
        let stderr = run(scenario, seed);
        assert!(!stderr.contains("leave out"), "{stderr}");
    }
    run("restart-without-data", "2"); // a repeated seed replaces its trial
    let whole = page();
    assert!(whole.contains("id=\"kleppmann-pause-file\"") && whole.contains("2 of 2 trials"), "{whole}");
    world.finish(&["lab", "report", out.to_str().unwrap()]).with_code(0);
    assert!(page().contains("id=\"kleppmann-pause-file\"") && page().contains("2 of 2 trials"));

    // Scripts read the results of the run that they have just made.
    let latest: serde_json::Value = serde_json::from_slice(&fs::read(&results).unwrap()).unwrap();
    assert!(latest[0]["trials"][0]["seed"] == 2 && latest[0]["trials"][1].is_null() && latest[1].is_null(), "{latest}");

    // Neither a trial that proved nothing nor a deleted history spoils later reports.
    fs::write(&results, fs::read_to_string(&results).unwrap().replace("DOUBLE-GRANT", "NOT-RUN")).unwrap();
    fs::remove_file(out.join("kleppmann-pause.file.1.jsonl")).unwrap();
    let stderr = run("restart-without-data", "3");
    assert!(stderr.contains("leave out") && stderr.contains("kleppmann-pause.file.1.jsonl is missing"), "{stderr}");
    let rest = page();
    assert!(rest.contains("all as expected") && rest.contains("id=\"kleppmann-pause-file-naive\""), "{rest}");
    assert!(!rest.contains("id=\"kleppmann-pause-file\""), "{rest}");

    // The usual way to start afresh leaves hidden files behind.
    assert!(std::process::Command::new("sh").args(["-c", "rm ./*"]).current_dir(&out).status().unwrap().success());
    let stderr = run("restart-without-data", "4");
    assert!(!stderr.contains("leave out"), "{stderr}");
}

#[test]
fn an_unknown_scenario_or_store_names_the_nearest() {
    let world = World::new();
    let refused = world.finish(&["lab", "run", "klepman-pause"]);
    assert_eq!(refused.code, 64);
    assert!(refused.stderr.contains("did you mean kleppmann-pause?"), "{}", refused.stderr);
    let refused = world.finish(&["lab", "list", "--store", "rediss"]);
    assert_eq!(refused.code, 64);
    assert!(refused.stderr.contains("did you mean redis?"), "{}", refused.stderr);
    // The laboratory never touches the user's own store.
    let listed = world.finish(&["lab", "list"]);
    assert_eq!(listed.code, 0);
    assert!(listed.stderr.contains("servers of its own"), "{}", listed.stderr);
    assert!(listed.stdout.contains("kleppmann-pause") && listed.stdout.contains("redis/naive"), "{}", listed.stdout);
    assert!(listed.stdout.lines().count() < 80, "{}", listed.stdout);
}

#[test]
fn the_list_is_printed_as_json_too() {
    let world = World::new();
    let output = world.finish(&["lab", "list", "--json", "--store", "etcd/naive,file"]);
    let output: Vec<serde_json::Value> = serde_json::from_str(&output.stdout).unwrap();
    let pause = output.iter().find(|one| one["scenario"] == "kleppmann-pause").unwrap();
    let of = |store: &str| pause["stores"].as_array().unwrap().iter().find(|on| on["store"] == store).unwrap();
    assert_eq!(of("file")["expected"], "OVERLAP-FENCED");
    assert_eq!(of("etcd/naive")["expected"], "OVERLAP");
}

#[test]
fn an_unwritable_directory_is_reported_before_any_scenario_runs() {
    let world = World::new();
    let file = world.directory.path().join("file");
    fs::write(&file, "").unwrap();
    let refused = world.finish(&["lab", "run", "contention", "--store", "file", "--out", file.to_str().unwrap()]);
    assert_eq!((refused.code, refused.stdout.as_str()), (70, ""), "{}", refused.stderr);
}

#[test]
fn a_server_that_is_missing_is_named_with_its_package_and_never_counts_as_success() {
    let world = World::new();
    for (store, package) in [("redis", "redis-server"), ("etcd", "etcd-server"), ("zookeeper", "default-jre-headless")]
    {
        let mut run = world.command(&["lab", "run", "contention", "--store", store]);
        let run = run.env("PATH", world.directory.path()).env("TMPDIR", world.directory.path()).output().unwrap();
        assert_eq!(run.status.code(), Some(46), "{store}");
        let stdout = String::from_utf8_lossy(&run.stdout).into_owned();
        assert!(
            stdout.starts_with("NOT-RUN") && stdout.contains(&format!("install the package {package}")),
            "{stdout}"
        );
    }
}

#[test]
#[ignore = "needs Debian's servers"]
fn a_server_of_another_version_is_reported() {
    let world = World::new();
    let other = world.directory.path().join("redis-server");
    let script = "#!/bin/sh\n[ \"$1\" = --version ] && exec echo 'Redis server v=99.1.2 sha=0'\nPATH=${PATH#*:}\nexec redis-server \"$@\"\n";
    fs::write(&other, script).unwrap();
    fs::set_permissions(&other, fs::Permissions::from_mode(0o755)).unwrap();
    let path = format!("{}:{}", world.directory.path().display(), std::env::var("PATH").unwrap());
    let mut run = world.command(&["lab", "run", "contention", "--store", "redis/naive"]);
    let run = run.env("PATH", path).output().unwrap();
    let stderr = String::from_utf8_lossy(&run.stderr).into_owned();
    assert!(stderr.contains("Redis 99.1.2 is installed; what is expected was seen on Redis 7.0"), "{stderr}");
    assert_eq!(run.status.code(), Some(0), "it is played all the same");
}

#[test]
#[ignore = "needs Debian's servers"]
fn an_interrupted_laboratory_leaves_no_server_behind() {
    let world = World::new();
    for (signal, code) in [(Signal::TERM, 143), (Signal::HUP, 129)] {
        let running = world.start(&["--json", "lab", "run", "server-frozen", "--store", "redis"]);
        let mut server = None;
        eventually(|| {
            server = child_called("redis-server", running.pid());
            server.is_some()
        });
        running.signal(signal);
        let finished = running.ended();
        assert_eq!((finished.code, &finished.ending()["outcome"]), (code, &"interrupted".into()));
        assert!(ends_within(server.unwrap(), LONG), "the server outlived the laboratory");
    }
}

#[test]
#[ignore = "timed"]
fn an_interrupted_benchmark_removes_its_directory() {
    let world = World::new();
    let locks = world.directory.path().join("measured");
    let running = world.start(&["--store", &format!("file:{}", locks.display()), "bench", "--only", "alone"]);
    let is_there = || {
        fs::read_dir(&locks)
            .into_iter()
            .flatten()
            .flatten()
            .any(|entry| entry.file_name().to_string_lossy().starts_with("bench-"))
    };
    eventually(is_there);
    running.signal(Signal::TERM);
    assert_eq!((running.ended().code, is_there()), (143, false));
}

/// The interrupt key reaches a whole process group, while servers are starting and clients in two languages are
/// running.
#[test]
#[ignore = "needs Debian's servers"]
fn an_interrupted_laboratory_ends_quietly_with_all_that_it_started() {
    for first in ["redis-server", "python3"] {
        let world = World::new();
        let stores = "redis/redis-py,etcd/naive,file/naive,redlock,sentinel";
        let mut command =
            world.command(&["lab", "run", "contention", "holder-killed", "--at-once", "8", "--store", stores]);
        let running = Running::of(command.env("TMPDIR", world.directory.path()).process_group(0));
        eventually(|| child_called(first, running.pid()).is_some());
        kill_process_group(running.pid(), Signal::INT).unwrap();
        let ended = running.ended().with_code(130);
        let foreign: Vec<_> = ended.stderr.lines().filter(|line| !line.starts_with("fencepost: ")).collect();
        assert!(foreign.is_empty(), "{foreign:#?}");

        let ours = world.directory.path().as_os_str().as_encoded_bytes();
        let environments =
            || fs::read_dir("/proc").unwrap().filter_map(|entry| fs::read(entry.ok()?.path().join("environ")).ok());
        eventually(|| !environments().any(|environment| environment.windows(ours.len()).any(|part| part == ours)));
        let left: Vec<_> = fs::read_dir(world.directory.path()).unwrap().map(|file| file.unwrap().path()).collect();
        assert!(left.is_empty(), "{left:?}");
    }
}

#[test]
#[ignore = "needs Redis"]
fn a_network_is_cut_by_relays_on_request_and_the_output_says_so() {
    let world = World::new();
    let played = world.finish(&["lab", "run", "cut-off", "--store", "redis/naive", "--cut-by", "relays"]);
    assert_eq!(played.code, 0, "{}{}", played.stdout, played.stderr);
    assert!(played.stderr.contains("relays were asked for; cut by relays instead"), "{}", played.stderr);
}

/// Runs as an unprivileged user. The machine decides whether such a user gets user namespaces.
#[test]
#[ignore = "needs PostgreSQL"]
fn an_unprivileged_user_cuts_networks_in_a_user_namespace_or_learns_why_not() {
    let world = World::new();
    let out = world.directory.path().join("out");
    fs::set_permissions(world.directory.path(), fs::Permissions::from_mode(0o777)).unwrap();

    // That user may be unable to enter the checkout.
    let copy = format!("{}/fencepost", world.directory.path().display());
    world.shell(&format!("install $FENCEPOST {copy}")).with_code(0);
    let mut run =
        world.program(&copy, &["lab", "run", "cut-off", "--store", "postgres", "--out", out.to_str().unwrap()]);
    if rustix::process::geteuid().is_root() {
        run.uid(65534).gid(65534);
    }

    let played = finish(run.env("TMPDIR", world.directory.path()).env("HOME", world.directory.path()));
    assert_eq!(played.code, 0, "{}{}", played.stdout, played.stderr);
    let by_kernel = played.stderr.contains("networks are cut by the kernel");
    if !by_kernel {
        let why = played.stderr.contains("no privileges for network namespaces: ");
        assert!(why && played.stderr.contains("; cut by relays instead"), "{}", played.stderr);
    }

    let histories = fs::read_dir(&out).unwrap().map(|file| file.unwrap().path());
    for history in histories.filter(|path| path.extension().is_some_and(|ending| ending == "jsonl")) {
        let history = fs::read_to_string(history).unwrap();
        let way = if by_kernel { "cut off from the store, by network namespaces" } else { "cut by relays instead" };
        assert!(history.contains(way), "{history}");
    }
}

#[test]
#[ignore = "needs Debian's servers"]
fn a_killed_laboratory_leaves_no_network_behind() {
    let world = World::new();
    let running =
        world.start(&["lab", "run", "leader-in-a-minority", "--store", "etcd-cluster", "--cut-by", "namespaces"]);
    let network = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/net")).ok();
    let machine = network("self").unwrap();
    let mut networks = None;

    // The laboratory restarts a member that does not come up, so each process may be gone at any moment.
    eventually(|| {
        let of = |pid: Pid| network(&pid.as_raw_nonzero().to_string());
        let both = child_called("etcd", running.pid()).and_then(|member| Some([of(running.pid())?, of(member)?]));
        networks = both.filter(|[ours, member]| ours != member && *ours != machine && *member != machine);
        networks.is_some() || !is_alive(running.pid())
    });

    let Some(networks) = networks else {
        panic!("no namespaces here: {}", running.ended().stderr);
    };
    running.signal(Signal::KILL);
    running.ended();
    let processes = || fs::read_dir("/proc").unwrap().filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    eventually(|| !processes().filter_map(|pid| network(&pid)).any(|network| networks.contains(&network)));
}

#[test]
#[ignore = "needs Debian's servers"]
fn server_logs_are_kept_after_an_unexpected_verdict() {
    let world = World::new();
    let out = world.directory.path().join("out");
    let running = world.start(&["lab", "run", "contention", "--store", "redis/naive", "--out", out.to_str().unwrap()]);
    // The clients start once the server is ready.
    eventually(|| child_called("(fencepost", running.pid()).is_some());
    kill_process(child_called("redis-server", running.pid()).unwrap(), Signal::KILL).unwrap();
    assert!((40..48).contains(&running.ended().code), "the server was killed under it");
    let logs = fs::read_dir(&out).unwrap().filter_map(|file| Some(file.ok()?.path()));
    let logs: Vec<_> = logs.filter(|path| path.extension().is_some_and(|ending| ending == "log")).collect();
    assert!(!logs.is_empty(), "{:?}", fs::read_dir(&out).unwrap().collect::<Vec<_>>());
    assert!(fs::read_to_string(&logs[0]).unwrap().contains("Ready to accept connections"));
}

/// A child of `parent` that runs this program.
fn child_called(program: &str, parent: Pid) -> Option<Pid> {
    let line_of = |pid: i32| fs::read(format!("/proc/{pid}/cmdline")).ok();
    let processes = fs::read_dir("/proc").unwrap().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let is_one = |pid: &i32| {
        let Ok(stat) = fs::read_to_string(format!("/proc/{pid}/stat")) else { return false };
        // The name stands in parentheses; the parent is the second field behind it.
        let Some((before, after)) = stat.rsplit_once(") ") else { return false };
        let its_parent = after.split_whitespace().nth(1).and_then(|parent| parent.parse().ok()).and_then(Pid::from_raw);
        // The laboratory first runs programs with `--version`. A process that has ended has no command line.
        let asked = || line_of(*pid).is_none_or(|line| line.is_empty() || line.ends_with(b"--version\0"));
        // Between fork and exec, a child is a copy of the laboratory.
        let copied = || line_of(*pid) == line_of(parent.as_raw_nonzero().get());
        before.ends_with(program) && its_parent == Some(parent) && !asked() && !copied()
    };
    processes.into_iter().find(is_one).and_then(Pid::from_raw)
}
