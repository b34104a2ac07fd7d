use std::{
    net::TcpListener,
    time::{Duration, Instant},
};

use crate::world::{Finished, World, finish, nobodys_address};

#[test]
fn the_commands_own_code_is_passed_on() {
    let world = World::new();
    for code in [0, 1, 3, 64, 75, 255] {
        assert_eq!(world.run(&[], "a", &format!("exit {code}")).ended().code, code);
    }
}

/// The exit codes are those that shells use. flock(1) has had trouble with exit codes:
/// <https://github.com/util-linux/util-linux/issues/1180>.
#[test]
fn a_killed_a_broken_and_a_missing_command_have_different_codes() {
    let world = World::new();
    assert_eq!(world.run(&[], "a", "kill -9 $$").ended().code, 137);
    assert_eq!(world.run(&[], "a", "kill -TERM $$").ended().code, 143);
    let broken = world.finish(&["run", "a", "--", "/etc/passwd"]);
    assert_eq!((broken.code, broken.stderr.lines().count()), (126, 1), "{}", broken.stderr);
    let missing = world.finish(&["run", "a", "--", "no-such-command-here"]);
    assert_eq!((missing.code, missing.stderr.lines().count()), (127, 1), "{}", missing.stderr);
    assert!(world.who("a")["holders"].as_array().unwrap().is_empty());
}

#[test]
fn a_script_without_a_first_line_runs_as_in_a_shell() {
    use std::os::unix::fs::PermissionsExt;
    let world = World::new();
    let script = world.directory.path().join("script");
    std::fs::write(&script, "echo \"$1\"; exit 4\n").unwrap();
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
    let finished = world.finish(&["run", "a", "--", script.to_str().unwrap(), "an argument"]);
    assert_eq!((finished.code, finished.stdout.as_str()), (4, "an argument\n"), "{}", finished.stderr);
}

#[test]
fn bad_input_gets_one_line_and_64() {
    let world = World::new();
    let long = "x".repeat(513);
    let from_windows = format!("{}\r", world.store);
    let labels: Vec<_> = (0..9).map(|n| format!("key{n}={}", "x".repeat(250))).collect();
    let many: Vec<_> = labels.iter().flat_map(|label| ["--label", label]).collect();

    let bad: &[&[&str]] = &[
        &["--quiet"],
        &["no-such-subcommand"],
        &["run"],
        &["run", "a"],
        &["run", "a", "--"],
        &["run", "a", "true"],
        &["run", "--", "a", "--", "true"],
        &["run", "a", "--", "--", "true"],
        &["run", "", "--", "true"],
        &["run", "a\nb", "--", "true"],
        &["run", &long, "--", "true"],
        &["run", "--ttl", "0s", "a", "--", "true"],
        &["run", "--ttl", "366d", "a", "--", "true"],
        &["run", "--ttl", "5", "a", "--", "true"],
        &["run", "--wait", "-1s", "a", "--", "true"],
        &["run", "--grace", "30s", "a", "--", "true"],
        &["run", "--ttl", "2s", "--grace", "3s", "a", "--", "true"],
        &["run", "--max-hold", "1s", "--min-hold", "2s", "a", "--", "true"],
        &["run", "--label", "nothing", "a", "--", "true"],
        &["run", "--label", "a=1", "--label", "a=2", "a", "--", "true"],
        &[&["run"], &many[..], &["a", "--", "true"]].concat(),
        &["acquire", "--for-pid=1", "--label", "a=1", "--label", "a=2", "a"],
        &["acquire", "--for-pid=1", "--label", "fencepost.renewal=manual", "a"],
        &["--store", "", "run", "a", "--", "true"],
        &["run", "--on-lost", "perhaps", "a", "--", "true"],
        &["run", "--busy-code", "256", "a", "--", "true"],
        &["--store", "carrier-pigeon:x", "run", "a", "--", "true"],
        &["--store", "no-scheme", "run", "a", "--", "true"],
        &["--store", "file:relative", "run", "a", "--", "true"],
        &["--store", &from_windows, "run", "a", "--", "true"],
        &["--store", "file:/tmp?no-such-option=1", "run", "a", "--", "true"],
        &["--namespace", "", "run", "a", "--", "true"],
        &["check", "a", "--owner", "not-an-owner"],
        &["break", "a", "--if-fence", "0"],
        &["acquire", "a", "--no-keep", "--detach"],
    ];

    for arguments in bad {
        let finished = world.finish(arguments);
        let lines = finished.stderr.lines().count();
        assert_eq!((finished.code, lines), (64, 1), "{arguments:?} printed {:?}", finished.stderr);
        assert!(finished.stdout.is_empty());
    }
}

#[test]
fn a_mistake_on_the_command_line_gets_a_hint() {
    let world = World::new();
    let from_windows = format!("{}\r", world.store);

    let slips: [(&[&str], &[&str]); 17] = [
        (&[], &["scheduled jobs", "\nInspect locks and jobs:\n"]),
        (&["--url", "a", "ls"], &["found; name the store with `--store`; see"]),
        (&["--zzz", "ls"], &["found; see"]),
        (&["run", "a", "curl", "--url", "b"], &["write the lock's name"]),
        (&["serve", "--port", "80"], &["found; write `--listen 127.0.0.1:PORT`; see"]),
        (&["run", "--schedule", "0", "3", "*", "*", "*", "a", "--", "true"], &["put it in quotes"]),
        (&["run", "a", "tail", "-n", "5"], &["found; write the lock's name"]),
        (&["run", "a", "--timeout", "5s", "--", "true"], &["found; `--wait` limits", "hold it; see"]),
        (&["status", "a"], &["`who` shows one lock"]),
        (&["run", "--wait", "-1s", "a", "--", "true"], &["cannot be negative"]),
        (&["run", "a", "true"], &["then `--`, then the command", "see `fencepost run --help`"]),
        (&["run", "--wiat", "0s", "a", "--", "true"], &["'--wait'", "see `fencepost run --help`"]),
        (&["run", "--ttl", "30", "a", "--", "true"], &["see `fencepost run --help`"]),
        (&["--namespace", "ls", "release", "a", "--owner", "me"], &["see `fencepost release --help`"]),
        (&["lab", "storm", "--seed", "x"], &["see `fencepost lab storm --help`"]),
        (&["rum", "a", "--", "true"], &["'run'", "see `fencepost --help`"]),
        (&["--store", &from_windows, "ls"], &["ends with a carriage return"]),
    ];

    for (slip, right) in slips {
        let stderr = world.finish(slip).with_code(64).stderr;
        assert!(right.iter().all(|right| stderr.contains(right)), "{slip:?} printed {stderr}");
    }
}

#[test]
fn a_secret_in_the_wrong_place_is_not_repeated() {
    let world = World::new();
    let owner = "5e".repeat(20);
    let url = "redis://:5e5e5e@127.0.0.1:1";
    for (slip, right) in [
        (&["release", "a", &owner][..], "write `--owner`"),
        (&["release", "a", &format!("{owner}\n{owner}")], "write `--owner`"),
        (&[url, "ls"], "`--store`"),
        (&["ls", url], "`--store`"),
        (&["run", "a", "--ttl", url, "--", "true"], "--ttl"),
    ] {
        let stderr = world.finish(slip).stderr;
        assert!(stderr.contains(right) && !stderr.contains("5e5e"), "{slip:?} printed {stderr}");
    }
}

#[test]
fn a_name_that_begins_with_a_dash_stands_between_two_dashes() {
    let world = World::new();
    for subcommand in [&["run"][..], &["elect", "--once"], &["once", "--keep", "1h"]] {
        let named = [subcommand, &["--", "-x", "--", "sh", "-c", "echo $FENCEPOST_LOCK"]].concat();
        let finished = world.finish(&named);
        assert_eq!((finished.code, finished.stdout.trim_start_matches("once/")), (0, "-x\n"), "{}", finished.stderr);
    }
    // Here the user forgot the lock's name.
    assert_eq!(world.finish(&["run", "--", "git", "checkout", "--", "file"]).code, 64);
}

#[test]
fn a_wrong_command_line_is_reported_as_json_too() {
    let world = World::new();
    for arguments in [&["--json"][..], &["run", "--json", "a"], &["ls", "--json", "--no-such-flag"]] {
        let refused = world.finish(arguments);
        assert_eq!((refused.code, &refused.ending()["outcome"]), (64, &"usage".into()), "{}", refused.stderr);
    }
    // Here `--json` is an argument of the command.
    let refused = world.finish(&["run", "--ttl", "0s", "a", "--", "true", "--json"]);
    assert_eq!((refused.code, refused.stderr.lines().count()), (64, 1), "{}", refused.stderr);
}

const SUBCOMMANDS: [&str; 29] = [
    "run",
    "cron",
    "once",
    "elect",
    "acquire",
    "renew",
    "check",
    "release",
    "ls",
    "who",
    "watch",
    "observe",
    "jobs",
    "breaks",
    "break",
    "pause-job",
    "resume-job",
    "rerun-job",
    "forget-job",
    "prune",
    "advise",
    "doctor",
    "migrate",
    "fence-table",
    "serve",
    "bench",
    "lab",
    "completions",
    "man",
];

#[test]
fn help_goes_to_stdout_and_shows_an_example_for_every_subcommand() {
    let world = World::new();
    let whole = world.finish(&["-h"]).stdout;
    let groups = whole.split("\n\n").skip(2).take_while(|section| !section.starts_with("Options:"));
    let (headings, lists): (Vec<_>, Vec<_>) = groups.map(|group| group.split_once(":\n").unwrap()).unzip();
    assert_eq!(headings[..2], ["Run a command under a lock", "Hold a lock in a script"]);
    assert_eq!(headings.len(), 7, "each subcommand must be next to the others of its group: {headings:?}");
    let listed = lists.into_iter().flat_map(str::lines);
    let listed: Vec<_> =
        listed.filter(|line| !line.starts_with("   ")).map(|line| line.split_whitespace().next()).collect();
    assert_eq!(listed, SUBCOMMANDS.into_iter().chain(["help"]).map(Some).collect::<Vec<_>>());

    for flag in ["-h", "--help"] {
        for subcommand in SUBCOMMANDS.map(Some).into_iter().chain([None]) {
            let arguments: Vec<_> = subcommand.into_iter().chain([flag]).collect();
            let help = world.finish(&arguments);
            assert_eq!(help.code, 0);
            assert!(help.stdout.contains("\nExample: ") || help.stdout.contains("\nExamples:\n"), "{subcommand:?}");
            // The store's URL is in the environment, and may contain a password.
            assert!(!help.stdout.contains(&world.store), "{subcommand:?}");
        }
    }

    for shell in ["bash", "zsh", "fish"] {
        let completions = world.finish(&["completions", shell]).stdout;
        assert!(["fencepost", "elect", "permits", "once-per"].iter().all(|word| completions.contains(word)), "{shell}");
    }
}

#[test]
fn the_help_lists_the_stores_of_this_build_that_other_processes_can_see() {
    let help = World::new().finish(&["run", "--help"]).stdout;
    let help = help.split_whitespace().collect::<Vec<_>>().join(" ");
    for scheme in fencepost::registry::SCHEMES {
        let Some(name) = scheme.names.first() else { continue };
        let listed = help.contains(&format!(" {name}:"));
        assert_eq!(listed, scheme.names != fencepost::memory::SCHEME.names, "{name}: {help}");
    }
}

#[test]
fn there_is_a_manual_page_for_the_whole_and_for_every_subcommand() {
    let world = World::new();
    let whole = world.finish(&["man"]).stdout;
    assert!(whole.contains(".TH fencepost 1") && whole.contains(".SH EXIT CODES\n"), "{whole}");
    assert_eq!(whole.lines().filter(|line| line.ends_with("(1)")).count(), SUBCOMMANDS.len(), "{whole}");
    for subcommand in SUBCOMMANDS {
        // The main page refers to the subcommand's page.
        assert!(whole.contains(&format!("fencepost\\-{}(1)", subcommand.replace('-', "\\-"))), "{subcommand}");
        let page = world.finish(&["man", subcommand]).stdout;
        assert!(page.contains(&format!(".TH fencepost-{subcommand} 1")), "{subcommand}: {page}");
        assert!(page.contains(".SH EXAMPLE") && page.contains("\\-\\-store"), "{subcommand}: {page}");
    }
    assert_eq!(world.finish(&["man", "help"]).code, 0);
    assert_eq!(world.finish(&["man", "no-such-subcommand"]).code, 64);
}

#[test]
fn verbose_logs_each_step_on_stderr_without_colours_for_a_file_and_without_the_owner_token() {
    let world = World::new();
    assert_eq!(world.run(&[], "a", "true").ended().stderr, "");
    let logged = world.run(&["-v"], "a", "echo $FENCEPOST_OWNER").ended();
    for part in ["claim{lock=a}", "release{lock=a}"] {
        assert!(logged.stderr.contains(part), "no {part} in {:?}", logged.stderr);
    }
    assert!(!logged.stderr.contains('\u{1b}') && !logged.stderr.contains(logged.stdout.trim()), "{:?}", logged.stderr);
    let more = world.run(&["-vv"], "a", "true").ended();
    assert!(more.stderr.lines().count() > logged.stderr.lines().count(), "{:?}", more.stderr);
}

/// Users of flock, consul and terraform have asked for this message.
#[test]
#[ignore = "timed"]
fn busy_is_reported_at_once_with_the_holder_and_its_times() {
    let world = World::new();
    let holder = world.hold(&["--label", "job=nightly"], "a");
    let began = Instant::now();
    let busy = world.finish(&["run", "--wait", "0s", "a", "--", "true"]);
    assert!(began.elapsed() < Duration::from_secs(2));
    assert_eq!((busy.code, busy.stderr.lines().count()), (75, 1), "{}", busy.stderr);
    for part in
        ["a is held by", &format!("pid {}", holder.pid().as_raw_pid()), "job=nightly", "since", "until it is released"]
    {
        assert!(busy.stderr.contains(part), "no {part:?} in {:?}", busy.stderr);
    }
    let other = world.finish(&["--json", "run", "--wait", "0s", "--busy-code", "9", "a", "--", "true"]);
    assert_eq!((other.code, other.ending()["outcome"].as_str()), (9, Some("busy")));
    assert_eq!(world.finish(&["-q", "run", "--wait", "0s", "a", "--", "true"]).stderr, "");
    holder.signal(rustix::process::Signal::TERM);
    assert_eq!(holder.ended().code, 143);
}

#[test]
#[ignore = "timed"]
fn t3_the_wait_timeout_ends_a_wait_neither_at_once_nor_late() {
    let world = World::new();
    let _holder = world.hold(&[], "a");
    let began = Instant::now();
    assert_eq!(world.finish(&["run", "--wait", "1s", "a", "--", "true"]).code, 75);
    let took = began.elapsed();
    assert!(took >= Duration::from_secs(1) && took < Duration::from_secs(4), "{took:?}");
    assert!(world.who("a")["waiters"].as_array().unwrap().is_empty());
}

/// An unreachable store never looks busy, and never causes an endless wait. It did in rslock 0.10, and in pottery:
/// <https://github.com/brainix/pottery/issues/404>.
#[test]
#[ignore = "timed"]
fn an_unreachable_or_silent_store_is_unavailable_within_the_wait_timeout() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let (closed, _socket) = nobodys_address();
    for address in [silent.local_addr().unwrap(), closed] {
        let world = World::on(format!("redis://someone:hunter2@{address}"));
        for wait in ["1s", "0s"] {
            let began = Instant::now();
            let finished = world.finish(&["--json", "run", "--wait", wait, "a", "--", "true"]).with_code(69);
            assert!(began.elapsed() < Duration::from_secs(8), "{:?}", began.elapsed());
            assert_eq!(finished.ending()["outcome"], "unavailable");
            assert!(!finished.stderr.contains("hunter2"), "{}", finished.stderr);
        }
    }
}

#[test]
fn c4_a_file_in_the_directorys_place_is_reported_and_left_alone() {
    let world = World::new();
    let path = world.directory.path().join("locks");
    std::fs::write(&path, "precious").unwrap();
    let finished = world.finish(&["run", "--wait", "0s", "a", "--", "true"]);
    assert_eq!((finished.code, finished.stderr.lines().count()), (70, 1), "{}", finished.stderr);
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "precious");
}

#[test]
#[ignore = "timed"]
fn with_json_the_last_line_has_outcome_fence_waited_and_held() {
    let world = World::new();
    let mut fences = Vec::new();
    for code in [0, 7] {
        let finished = world.run(&["--json", "--min-hold", "300ms"], "a", &format!("exit {code}")).ended();
        let ending = finished.ending();
        assert_eq!((finished.code, &ending["outcome"], &ending["exit_code"]), (code, &"ended".into(), &code.into()));
        assert!(ending["held_ms"].as_u64().unwrap() >= 300 && ending["waited_ms"].is_u64(), "{ending}");
        fences.push(ending["fence"].as_u64().unwrap());
    }
    assert!(fences[0] < fences[1], "{fences:?}");
}

#[test]
fn the_missing_interpreter_of_a_script_is_named() {
    let world = World::new();
    for (line, expected) in [
        ("#!/bin/sh\r\n", r#"an interpreter that does not exist: "/bin/sh\r"; the line has a Windows line ending"#),
        ("#!/no/such/shell -e\n", r#"an interpreter that does not exist: "/no/such/shell""#),
    ] {
        let script = world.directory.path().join("script");
        std::fs::write(&script, format!("{line}echo ran\n")).unwrap();
        std::fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        let finished = world.finish(&["run", "a", "--", script.to_str().unwrap()]);
        assert_eq!((finished.code, finished.stdout.as_str()), (127, ""), "{}", finished.stderr);
        assert!(finished.stderr.contains(expected), "{}", finished.stderr);
    }
}

#[test]
fn a_default_directory_that_cannot_be_made_is_reported_with_advice() {
    let world = World::new();
    let mut command = world.command_without_store(&["run", "a", "--", "true"]);
    // Nobody can make a directory there, root included.
    let finished = finish(command.env("HOME", "/sys"));
    assert_eq!(finished.code, 77, "{}", finished.stderr);
    assert!(
        finished.stderr.contains("/sys/.local/state") && finished.stderr.contains("--store"),
        "{}",
        finished.stderr
    );
}

#[test]
#[cfg(target_os = "linux")]
fn a_directory_that_the_file_system_refuses_is_not_called_deleted() {
    let refused = finish(&mut World::new().command_without_store(&["--store=file:/proc/x", "run", "a", "--", "true"]));
    assert!(refused.stderr.contains("nothing can be created there"), "{}", refused.stderr);
}

#[test]
fn a_key_that_is_too_long_is_called_a_key() {
    let finished = World::new().finish(&["once", &"k".repeat(508), "--", "true"]);
    assert_eq!(finished.code, 64);
    assert!(finished.stderr.contains("the key has 508 bytes; the limit is 507"), "{}", finished.stderr);
}

#[test]
#[ignore = "timed"]
fn too_few_open_files_end_in_a_documented_code() {
    let world = World::new();
    let subcommands = ["run --json --wait 0s a -- true", "acquire --for-pid 1 --json --wait 0s --ttl 1s b"];
    for (limit, subcommand) in (5..24).flat_map(|limit| subcommands.map(|subcommand| (limit, subcommand))) {
        let Finished { code, stderr, .. } =
            world.shell(&format!("exec prlimit --nofile={limit} $FENCEPOST {subcommand}"));
        assert!(matches!(code, 0 | 69 | 70 | 75 | 126), "{limit}, {subcommand}: {code} {stderr}");
        assert!(code == 0 || stderr.matches(r#"{"outcome""#).count() == 1, "{limit}, {subcommand}: {stderr}");
    }
}

#[test]
fn a_huge_name_is_not_printed_in_full() {
    let stderr = World::new().finish(&["who", &"é".repeat(50_000)]).with_code(64).stderr;
    assert!(stderr.len() < 500 && stderr.contains("the limit is 512"), "{stderr:.600}");
}
