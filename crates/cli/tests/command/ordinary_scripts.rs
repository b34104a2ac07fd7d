//! An ordinary script does under `run` and `once` what it does in a plain shell, except where the table says otherwise.

use std::{fs, path::PathBuf, thread};

use rustix::process::{Pid, Signal, kill_process};

use self::Difference::*;
use crate::world::{Running, World, eventually, is_alive};

/// Each script begins by printing its signal mask and dispositions. `pause` stands for any long step, and lasts until
/// the script has ended and `fencepost` has noticed. `daemon` starts a service that detaches.
const PRELUDE: &str = r#"grep -E '^Sig(Blk|Ign)' /proc/self/status
await() { until test -e "$1" || ! test -e "$PWD"; do sleep 0.02; done; }
await_sleep() { until grep -qx sleep /proc/$!/comm; do :; done; }
pause() { await gate; }
daemon() { setsid sleep 60 >&- 2>&- & echo $! >survivor; await_sleep; }
export -f await pause"#;

const KEEP_ALIVE: &str = r#"while true; do pause; kill -0 "$$" 2>&- || exit; done"#;
const STRICT_KEEP_ALIVE: &str = r#"while true; do pause; kill -0 "$$" 2>&-; done"#;
const WATCH_LOG: &str = "{ tail -f -s 0.05 --pid=$$ /dev/null; pause; } | grep ERROR";
const TIME_OUT: &str = "{ pause; timeout 0.01 sleep 60; }";
const WRITE_ON: &str = "trap '' PIPE; echo one; pause; echo two 2>&-";
const CATCH_TERM: &str = "(trap 'touch caught; pause; exit 1' TERM; touch ready; while :; do sleep 0.02; done)";

/// What `fencepost` does differently on purpose.
enum Difference {
    /// It says that it keeps the lock, and exits only when the background work has finished.
    Waits,
    /// It exits with the code of this helper, unless the script follows the advice in the message.
    FailsForHelper(u8, &'static str),
    /// It exits with the code of background work.
    FailsWith(u8),
    NamesSurvivor,
    EndsSurvivor,
}

struct Script {
    text: String,
    differences: &'static [Difference],
    /// The arguments of `env`, with which the script's caller sets up signals.
    caller: &'static [&'static str],
    needs_tools: bool,
}

fn scripts() -> Vec<Script> {
    let differs = |text: &str, differences| Script { text: text.into(), differences, caller: &[], needs_tools: false };
    let same = |text: &str| differs(text, &[]);
    let with_tools = |script| Script { needs_tools: true, ..script };
    vec![
        // What a script inherits and returns.
        same("echo out; echo error >&2; exit 3"),
        same("printf 'no line break'; read -r line; echo $? $0 $# $(umask) $(ulimit -n) $(nice)"),
        same("kill -TERM $$"),
        same("trap 'echo cleanup' EXIT; set -e; false"),
        same("trap 'echo caught' USR1; kill -USR1 $$; echo on"),
        Script { caller: &["--ignore-signal=HUP,INT,QUIT"], ..same("sh -c 'kill -HUP $$; echo on'") },
        Script { caller: &["--ignore-signal=PIPE", "--block-signal=USR2"], ..same("yes | head -1") },
        // Pipelines, and work that the script waits for.
        same("set -o pipefail; yes | head -1"),
        same("seq 3 | tee copy | tail -1; cat copy"),
        same("seq 8 | xargs -P 4 -n 1 echo | sort"),
        same("(exit 3) & wait $!; echo $?; (exit 4) & wait"),
        same("timeout 0.01 sleep 60; echo $?"),
        same("diff <(seq 2) <(seq 3)"),
        same("exec > >(tee log); echo logged"),
        // Helpers that the script kills.
        same("sleep 60 & trap 'kill $!' EXIT; await_sleep"),
        same("sleep 60 & disown; kill -KILL $!"),
        same(&format!("{CATCH_TERM} & await ready; kill $!; touch gate; wait $! || true")),
        with_tools(same(
            "python3 -c 'import time; open(\"ready\", \"w\"); time.sleep(60)' & trap 'kill $!' EXIT; await ready",
        )),
        // A signal that has been handled leaves no trace, so this one looks like an upload.
        differs(&format!("{CATCH_TERM} & await ready; kill $!; await caught"), &[Waits, FailsWith(1)]),
        // Work in the background.
        differs("(pause; echo uploaded) &", &[Waits]),
        differs("nohup bash -c 'pause; echo uploaded' &", &[Waits]),
        differs("seq 3 > >(pause; cat)", &[Waits]),
        differs("set -euo pipefail; seq 3 > >(cat; pause; exit 3)", &[Waits, FailsWith(3)]),
        // Helpers that fail because their script has ended.
        differs(&format!("{KEEP_ALIVE} & echo sent"), &[Waits, FailsForHelper(1, KEEP_ALIVE)]),
        differs(&format!("set -e; {STRICT_KEEP_ALIVE} &"), &[Waits, FailsForHelper(1, STRICT_KEEP_ALIVE)]),
        differs(&format!("{WATCH_LOG} &"), &[Waits, FailsForHelper(1, WATCH_LOG)]),
        differs("(pause; kill $$ 2>&-) &", &[Waits, FailsForHelper(1, "(pause; kill $$ 2>&-)")]),
        differs("exec 2> >(grep -v noise); pause &", &[Waits, FailsForHelper(1, "grep -v noise")]),
        differs(&format!("{TIME_OUT} &"), &[Waits, FailsForHelper(124, TIME_OUT)]),
        differs(&format!("read -r line < <({WRITE_ON}); echo $line"), &[Waits, FailsForHelper(1, WRITE_ON)]),
        // What outlives the script.
        differs("daemon", &[NamesSurvivor]),
        differs(&format!("daemon; {KEEP_ALIVE} &"), &[Waits, FailsForHelper(1, KEEP_ALIVE), NamesSurvivor]),
        differs("daemon; exit 3", &[EndsSurvivor]),
        with_tools(differs("eval $(ssh-agent -a socket) >/dev/null; echo $SSH_AGENT_PID >survivor", &[EndsSurvivor])),
    ]
}

#[test]
fn scripts_of_the_shell_alone() {
    compare_all(scripts().into_iter().filter(|script| !script.needs_tools).collect());
}

#[test]
#[ignore = "needs OpenSSH, Python"]
fn scripts_with_other_programs() {
    compare_all(scripts().into_iter().filter(|script| script.needs_tools).collect());
}

/// What the caller of a script sees.
#[derive(Clone, Debug, PartialEq)]
struct Seen {
    code: i32,
    stdout: String,
    /// Without the lines of `fencepost`.
    stderr: String,
    has_survivor: bool,
}

fn compare_all(scripts: Vec<Script>) {
    for batch in scripts.chunks(6) {
        thread::scope(|scope| {
            for script in batch {
                // A panic names its thread, so even a hang shows its script.
                thread::Builder::new().name(script.text.clone()).spawn_scoped(scope, || compare(script)).unwrap();
            }
        });
    }
}

fn compare(script: &Script) {
    let Script { text, differences, caller, .. } = script;
    let (plain, _) = observe(caller, "", text);
    let mut expected = plain.clone();
    for difference in *differences {
        match difference {
            FailsWith(code) | FailsForHelper(code, _) => expected.code = i32::from(*code),
            EndsSurvivor => expected.has_survivor = false,
            Waits | NamesSurvivor => {}
        }
    }

    for call in ["run", "once"] {
        let (seen, mut messages) = observe(caller, call, text);
        assert_eq!(seen, expected, "{call}: {messages:?}");
        for difference in *differences {
            let found = messages.iter().position(|message| message.contains(difference.message()));
            let message = messages.remove(found.unwrap_or_else(|| panic!("{call}: {messages:?}")));
            if let FailsForHelper(_, helper) = difference {
                let advice = message.split('`').nth(1).unwrap().replace("HELPER", helper);
                let advised = text.replace(helper, &advice);
                assert_eq!(observe(caller, call, &advised).0, plain, "{call}: {advised}");
            }
        }
        // On a slow machine, even a helper that is about to end can be worth this note.
        messages.retain(|message| !message.contains(Waits.message()));
        assert_eq!(messages, [""; 0], "{call}");
    }
}

impl Difference {
    fn message(&self) -> &'static str {
        match self {
            Waits => "keeping the lock until",
            FailsForHelper(..) | FailsWith(_) => "background work failed",
            NamesSurvivor => "live on without the lock: sleep (pid ",
            EndsSurvivor => "that the command left behind",
        }
    }
}

/// Runs the script under the subcommand `call`, or by itself if that is empty. Also returns the lines of `fencepost`.
fn observe(caller: &[&str], call: &str, text: &str) -> (Seen, Vec<String>) {
    let world = World::new();
    let [log, gate, survivor] = ["stderr", "gate", "survivor"].map(|name| world.directory.path().join(name));
    let read = |file: &PathBuf| fs::read_to_string(file).unwrap_or_default();
    let ours = [env!("CARGO_BIN_EXE_fencepost"), call, "--grace=200ms", "a", "--"];
    let script = format!("{PRELUDE}\n{text}");
    let arguments = [caller, if call.is_empty() { &[] } else { &ours }, &["bash", "-c", &script]].concat();
    let mut command = world.program("env", &arguments);
    let mut running = Running::of(command.current_dir(world.directory.path()).stderr(fs::File::create(&log).unwrap()));

    eventually(|| running.has_ended() || read(&log).contains(Waits.message()));
    fs::write(gate, "").unwrap();
    let finished = running.ended(); // it reads stdout to its end, so it also waits for the work of a plain shell
    let survivor = read(&survivor).trim().parse().ok().and_then(Pid::from_raw).filter(|pid| is_alive(*pid));
    survivor.inspect(|pid| kill_process(*pid, Signal::KILL).unwrap());

    let log = read(&log);
    let (messages, own): (Vec<_>, Vec<_>) =
        log.lines().map(String::from).partition(|line| line.starts_with("fencepost"));
    // A shell reports a death by a signal as an exit code, and so does `fencepost`.
    let code = if finished.code < 0 && call.is_empty() { 128 - finished.code } else { finished.code };
    (Seen { code, stdout: finished.stdout, stderr: own.join("\n"), has_survivor: survivor.is_some() }, messages)
}
