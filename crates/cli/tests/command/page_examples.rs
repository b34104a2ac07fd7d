//! Runs the examples of the manual as they are written, and compares their output with the pages.
//!
//! The words after the opening backticks of a code block tell the test what to do. Readers do not see them.
//!
//! | code block | what the test does |
//! |---|---|
//! | `sh run` | runs it in Bash, in a home directory that all examples of the page share; it must succeed |
//! | `sh run 41` | the last command must end with 41 |
//! | `sh run redis` | the same, with a test server at the addresses 127.0.0.1, 10.0.0.5, 10.0.0.6 and 10.0.0.7 |
//! | `sh run service` | the same, with a service of its own at 127.0.0.1:7171 |
//! | `sh start redis` | runs it until it prints a line, then ends it by TERM, for commands that go on until then |
//! | `crontab run …` | runs each job of the table as cron would |
//! | `yaml run …`, `yaml start …` | parses it, and runs each `command` |
//! | `ini run … FILE`, `ini start … FILE` | compares it with that file, has systemd check the unit, and runs its `ExecStart` |
//! | `sql run postgres`, `python run redis`, `text run zookeeper` | gives it to `psql`, `python3` or `zkCli.sh` |
//! | `json file NAME` | saves it under that name for the next examples |
//! | `text`, `json` right below one of these | compares it with the output; times, people and process ids are examples |
//!
//! A block without such words must be in [`NOT_RUN`], or be an example that `fencepost advise` prints: the tests named
//! `advice` run those.

mod output;
mod recipes;
mod servers;

use std::{
    fmt::Write as _,
    fs,
    os::unix::{fs::PermissionsExt, net::UnixDatagram, process::CommandExt},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use fencepost::patterns::choosing::TREE;
use fencepost_servers::manual::{self, Block, blocks};
use rustix::process::{Signal, kill_process_group};

use crate::world::{Finished, LONG, Running, World, finish};
use output::with_placeholders;
use servers::Servers;

const PYTHON_PACKAGE: &str = "needs the Python package; python/tests runs its examples";
const BANK: &str = "quotes examples/bank; python/tests/test_example_bank.py checks that, and runs its tests";
const PAYMENTS: &str = "python/tests/test_example_payments.py compares it with examples/payments, and runs that";
const RECIPES: &str = "the tests in page_examples/recipes.rs run it";
const ONCE_TABLE: &str = "crates/fencepost/tests/client/transaction_once/table.rs runs these statements";
const BEFORE_AND_AFTER: &str = "compares two fragments of the reader's program, on the upgrade page";
const SCHEMA_TOOLS: &str = "scripts/testing/test-clients runs the commands of the schema tool with it";
const CLIENTS: &str = "scripts/testing/test-clients compiles the examples for Node and Java";
const TEMPORAL: &str = "needs Temporal; python/tests/test_temporal.py runs the examples";

/// The blocks that do not run here: a text that identifies each, and the reason.
const NOT_RUN: &[(&str, &str)] = &[
    ("cargo install", "builds the program; scripts/trials/try-install does it"),
    ("cargo add", "changes the reader's project; scripts/trials/try-install builds one"),
    ("cargo update", "changes our lock file"),
    ("cargo run", "builds an example"),
    ("sudo apt install", "installs a server of the system"),
    ("[stores]", "is a file of the host; the tests named `configuration` read such files"),
    ("=$DATABASE_URL", "needs an application; the tests named `connecting` use such URLs"),
    ("groupadd", "changes the host; the test of the service's unit starts it with such a token file"),
    ("SET state = 'settled'", "crates/stores/mysql/tests/store/fenced.rs reads these statements from the page"),
    ("DROP FUNCTION public.", "needs a database with two sets of locks, which `migrate` refuses to make"),
    ("kubectl", "needs Kubernetes"),
    ("COPY --from", "needs Docker"),
    ("aws configure", "needs an account at AWS"),
    ("export AWS_PROFILE", "needs an account at AWS"),
    ("arn:aws:s3", "crates/stores/s3/tests/store/access.rs reads this policy from the page"),
    ("$GITHUB_ENV", RECIPES),
    ("# In each later job", RECIPES),
    ("terraform apply", RECIPES),
    ("consul lock", "needs Consul"),
    ("RLock lock", "needs a Java compiler and Redisson"),
    ("@SchedulerLock", "needs a Java compiler and ShedLock"),
    ("await locks.", CLIENTS),
    ("Options.", CLIENTS),
    ("locks.schedule(", CLIENTS),
    ("/install ", "builds the clients; clients/tests/src/readme.test.ts runs it"),
    ("./test", "runs these tests"),
    ("new Fencepost(", CLIENTS),
    ("Fencepost.open(", CLIENTS),
    ("transactionOnce(", CLIENTS),
    ("await transactionLock(", CLIENTS),
    ("implements MigrationInterface", SCHEMA_TOOLS),
    ("model Order {", "scripts/testing/test-clients gives Prisma this model"),
    ("function adapterFor(", "scripts/testing/test-clients runs the shared cases with this adapter"),
    ("from \"prom-client\"", CLIENTS),
    ("registry.scrape()", CLIENTS),
    ("catch (FencepostException", CLIENTS),
    ("Fencepost.builder(", CLIENTS),
    ("Lock lock = locks.reentrant(", CLIENTS),
    ("@Bean", CLIENTS),
    ("@Transactional", CLIENTS),
    (" bench --", "measures for minutes; the tests of crates/laboratory/bench make each measurement once"),
    ("lab run", "plays scenarios; the tests of crates/laboratory/lab play all of them"),
    ("lab storm", "plays storms for minutes; storm.rs plays short ones"),
    (
        "mysql://admin@",
        "needs the command with its feature `mysql`; crates/stores/mysql/tests/store/fenced.rs fences a table",
    ),
    ("DENO_KV_ACCESS_TOKEN", "needs a server of Deno KV, which Debian does not have"),
    ("deno run", "needs Deno; crates/stores/denokv/tests/store/recipe.rs runs the program"),
    (
        "GRANT SELECT, INSERT, UPDATE, DELETE ON shop.",
        "crates/stores/mysql/tests/store/access.rs reads these lines from the page",
    ),
    ("ACL SETUSER", "crates/stores/redis/tests/store/documented_permissions.rs reads these lines from the page"),
    ("POSTGRES_BIN=", "runs these tests"),
    ("(the facade)", "is a picture"),
    ("└─ guardian", "is a picture"),
    ("pip install", "builds the Python package"),
    ("fencepost.open(", PYTHON_PACKAGE),
    ("locks.lock(", PYTHON_PACKAGE),
    ("locks.once", PYTHON_PACKAGE),
    ("from fencepost.", PYTHON_PACKAGE),
    ("locks.aio", PYTHON_PACKAGE),
    ("@router.post", BANK),
    ("def current_user", BANK),
    ("@app.exception_handler", BANK),
    ("@pytest.fixture", BANK),
    ("CREATE TABLE ledger", PAYMENTS),
    ("AS is_too_old", PAYMENTS),
    ("async def consume(", PAYMENTS),
    ("python3 -m trial", "python/tests/test_example_payments.py and scripts/testing/test-clients run the trial"),
    ("form = OrderForm(", "needs Django; python/tests/test_payments.py runs the view"),
    ("examples/temporal", TEMPORAL),
    ("client.start_workflow(", TEMPORAL),
    ("heartbeats()", TEMPORAL),
    ("grant.remaining()", TEMPORAL),
    ("fencepost serve", "goes on until a signal; the tests named `serve` start it"),
    ("backup: runs the tick", "is the output of a night; the tests named `cron` read such lines"),
    ("https://monitor.example", "cron/operating.rs runs it against a monitor of its own"),
    ("backup: failed with", "needs a job that has failed; the tests named `cron` run these commands"),
    ("--run backup", "needs the crontab of a host; the tests named `cron` run a line by hand"),
    ("fencepost: backup ", "needs hosts that run the job; other tests of the command pause and stop one"),
    ("gives the CLI, Node and Java", "is an error of the libraries; the tests named `configuration` provoke it"),
    ("event: held", "is the output of a request that goes on"),
    ("{\"within\":", "has shortened owner tokens; the service's tests named `batches` send such a body"),
    ("upstream fencepost", "scripts/testing/test-clients runs nginx with these lines"),
    ("location /locks/", "the service's tests named `proxies` run nginx with these lines"),
    ("rerun-job settlement", "needs a program whose job has failed; the tests named `reruns` run this command"),
    ("run --rerun", "needs a job that has failed; the tests named `reruns` run this command"),
    ("TRUNCATE orders;", "scripts/testing/test-clients resets a table with these statements"),
    ("ON fencepost_requests", ONCE_TABLE),
    ("TABLE fencepost_requests SET SCHEMA", ONCE_TABLE),
    ("# before\n", BEFORE_AND_AFTER),
    ("// before\n", BEFORE_AND_AFTER),
    ("defineConfig(", SCHEMA_TOOLS),
    ("await createOnceTable(", SCHEMA_TOOLS),
    ("schemaGenerator:", SCHEMA_TOOLS),
    ("option httpchk", "three_hosts.rs runs HAProxy with these lines"),
];

/// Bash: Debian's packages are known to Debian's Python, and another one may come before it on the path.
const PYTHON: &str = r#"
python_with() {
    local module=$1 python
    shift
    for python in $(type -ap python3); do
        "$python" -c "import $module" 2>/dev/null && break
    done
    "$python" "$@"
}"#;

/// Bash: a page gives a command in the background one second to get its lock. On a busy machine, the test waits for
/// that first.
const AWAIT_HOLDER: &str = "until [[ $(fencepost ls 2>/dev/null) == *' held '* ]]; do sleep 0.1; done\nsleep 1\n";

/// Python: prints each `command` of a YAML file as a line for a shell.
const COMMANDS: &str = r#"
import shlex, sys, yaml
def commands(node):
    if isinstance(node, dict):
        if "command" in node: print(shlex.join(node["command"]))
        node = list(node.values())
    if isinstance(node, list):
        for part in node: commands(part)
commands(yaml.safe_load(sys.stdin))
"#;

#[test]
#[ignore = "needs Debian's servers, systemd"]
fn the_examples_of_all_pages_work() {
    let mut servers = Servers::default();
    let mut failures = Vec::new();
    let mut unused = NOT_RUN.to_vec();

    for page in pages() {
        let text = fs::read_to_string(&page).unwrap();
        let home = tempfile::tempdir().unwrap();
        let mut output = None;
        for block in blocks(&text) {
            let tried = try_example(&block, output.take(), home.path(), &mut servers);
            unused.retain(|(part, _)| !block.text.contains(part));
            match tried {
                Ok(printed) => output = printed,
                Err(why) => failures.push(format!("{}:{}: {why}", page.display(), block.line)),
            }
        }
        servers.clear();
    }
    assert!(failures.is_empty(), "{} examples fail:\n{}", failures.len(), failures.join("\n"));
    assert!(unused.is_empty(), "no page has these any more: {unused:?}");
}

#[test]
#[ignore = "needs systemd"]
fn the_unit_of_the_service_starts_it() {
    let file = "packaging/systemd/fencepost-serve.service";
    let world = World::new();
    let unit = fs::read_to_string(root().join(file)).unwrap();
    check_unit(file, &unit, world.directory.path()).unwrap();
    let command = unit.lines().find_map(|line| line.strip_prefix("ExecStart=/usr/bin/fencepost ")).unwrap();
    let socket = world.directory.path().join("systemd");
    let systemd = UnixDatagram::bind(&socket).unwrap();
    systemd.set_read_timeout(Some(LONG)).unwrap();
    let tokens = world.directory.path().join("tokens");
    fs::write(&tokens, "admin 0123456789abcdef write\n").unwrap();
    let command = command.replace("/etc/fencepost/tokens", tokens.to_str().unwrap());
    let mut command = world.command(&command.replace(":7171", ":0").split(' ').collect::<Vec<_>>());
    let _service = Running::of(command.env("NOTIFY_SOCKET", socket));
    let mut notice = [0; 7];
    systemd.recv(&mut notice).unwrap();
    assert_eq!(&notice, b"READY=1");
}

#[test]
#[ignore = "needs systemd"]
fn the_unit_and_the_deployment_of_cron_start_it() {
    let file = "packaging/systemd/fencepost-cron.service";
    let world = World::new();
    let unit = fs::read_to_string(root().join(file)).unwrap();
    check_unit(file, &unit, world.directory.path()).unwrap();
    let manifest = fs::read_to_string(root().join("packaging/kubernetes/cron.yaml")).unwrap();
    let crontab = world.directory.path().join("crontab");
    fs::write(&crontab, manifest.split("crontab: |").nth(1).unwrap().split("---").next().unwrap()).unwrap();
    for (text, start) in [(&unit, "ExecStart=/usr/bin/fencepost "), (&manifest, "command: [fencepost, ")] {
        let command = text.lines().find_map(|line| line.trim().strip_prefix(start)).unwrap().replace(',', "");
        let command = command.replace("\"0.0.0.0:7172\"", "127.0.0.1:0");
        let (flags, _) = command.rsplit_once(' ').unwrap();
        world.start(&Vec::from_iter(flags.split(' ').chain(crontab.to_str()))).error_with("has 1 job");
    }
}

#[test]
#[ignore = "needs systemd"]
fn the_timer_and_its_unit_are_valid_and_run_the_command_of_the_guide() {
    let folder = tempfile::tempdir().unwrap();
    let [service, _] = ["service", "timer"].map(|kind| {
        let file = format!("packaging/systemd/nightly-report.{kind}");
        let unit = fs::read_to_string(root().join(&file)).unwrap();
        check_unit(&file, &unit, folder.path()).unwrap();
        unit
    });
    let command = service.lines().find(|line| line.starts_with("ExecStart=")).unwrap();
    assert!(manual::example("guides/scheduled-jobs.md", "ExecStart=").contains(command));
}

#[test]
fn the_korean_readme_has_the_same_code_links_and_figures() {
    let facts = |page: &str| {
        let text = fs::read_to_string(root().join(page)).unwrap();
        let blocks = blocks(&text);
        let blocks = blocks.iter().flat_map(|block| block.info.lines().chain(block.text.lines()));
        let blocks = blocks.filter_map(|line| line.split("# ").next()?.split("// ").next());
        let code = text.split('`').skip(1).step_by(2).filter(|code| code.is_ascii() && !code.contains('\n'));
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        let links = links.filter(|link| !link.starts_with("README")); // each links to the other
        let figures = text.split('|').filter(|cell| cell.ends_with(" ms "));
        code.chain(blocks).chain(links).chain(figures).map(str::to_owned).collect::<Vec<_>>()
    };
    let english = facts("README.md");
    let korean = facts("README.ko.md");
    let missing: Vec<_> = english.iter().filter(|fact| !korean.contains(fact)).collect();
    let outdated: Vec<_> = korean.iter().filter(|fact| !english.contains(fact)).collect();
    assert!(missing.is_empty() && outdated.is_empty(), "README.ko.md lacks {missing:?} and still has {outdated:?}");
    assert_eq!(shape("README.md"), shape("README.ko.md"));
}

/// The marks of headings, lists and code blocks, and how many columns each line of a table has.
fn shape(page: &str) -> Vec<(String, usize)> {
    let text = fs::read_to_string(root().join(page)).unwrap();
    let marked = text.lines().filter(|line| line.starts_with(['#', '-', '|', '`']));
    marked.map(|line| (line.split(' ').next().unwrap().to_owned(), line.matches('|').count())).collect()
}

/// All pages that people write, in the order of their names.
fn pages() -> Vec<PathBuf> {
    let entries = |folder: &Path| fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let docs = root().join("docs");
    let below = entries(&docs).filter(|path| path.is_dir()).flat_map(|folder| entries(&folder));
    let files = entries(root()).chain(entries(&docs)).chain(below);
    let mut pages: Vec<_> = files.filter(|file| file.extension().is_some_and(|its| its == "md")).collect();
    pages.sort();
    pages
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

/// Runs or checks a block as its marks say. Returns its output, if it ran.
fn try_example(
    block: &Block,
    before: Option<String>,
    home: &Path,
    servers: &mut Servers,
) -> Result<Option<String>, String> {
    let info: Vec<_> = block.info.split(' ').collect();
    let (how, marks) = match info[..] {
        [language, ..] if language.starts_with("rust") => return Ok(None), // cargo runs these with the documentation
        [_, "file", name] => {
            return fs::write(home.join(name), &block.text).map(|()| None).map_err(|why| why.to_string());
        }
        [_, how @ ("run" | "start"), ref marks @ ..] => (how, marks),
        [_] if block.follows && before.is_some() => {
            let before = before.unwrap_or_default();
            let same = with_placeholders(&before) == with_placeholders(&block.text);
            return if same { Ok(None) } else { Err(format!("the output is now:\n{before}")) };
        }
        _ if is_tried_elsewhere(&block.text) => return Ok(None),
        _ => return Err("mark it so that it runs, or add it to NOT_RUN with the reason".to_owned()),
    };

    let code = marks.iter().find_map(|mark| mark.parse().ok()).unwrap_or_default();
    let file = marks.iter().find(|mark| mark.contains('/'));
    let store = marks.iter().find(|mark| mark.parse::<i32>().is_err() && !mark.contains('/')).copied();
    if let Some(file) = file {
        check_unit(file, &block.text, home)?;
    }

    let script = script(info[0], &block.text, store.unwrap_or_default());
    run(&with_addresses(&script, store, home, servers), how == "start", code, home).map(Some)
}

fn is_tried_elsewhere(text: &str) -> bool {
    let printed = TREE.answers().into_iter().flat_map(|answer| answer.by_hand);
    NOT_RUN.iter().any(|(part, _)| text.contains(part)) || printed.into_iter().any(|its| its.text.trim() == text.trim())
}

/// An example in this language as a script for Bash.
fn script(language: &str, text: &str, store: &str) -> String {
    match language {
        "crontab" => jobs(text),
        "yaml" => format!(
            "{PYTHON}\nexport FENCEPOST_STORE={store}://10.0.0.5\ncommands=$(python_with yaml -c '{COMMANDS}' <<'END'\n{text}END\n)\neval \"$commands\""
        ),
        "ini" => {
            let started = text.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap_or("true");
            format!("export FENCEPOST_STORE={store}://10.0.0.5\n{started}")
        }
        "sql" => format!("psql -qX -v ON_ERROR_STOP=1 postgres://admin@10.0.0.5/shop <<'END'\n{text}END"),
        "python" => format!(
            "{PYTHON}\npython_with redis - <<'END'\nimport redis\nr = redis.from_url('redis://10.0.0.5')\nmake_report = print\n{text}END"
        ),
        "text" => format!("/usr/share/zookeeper/bin/zkCli.sh -server 10.0.0.5 <<'END'\n{text}END"),
        _ if store == "etcd" => format!("export ETCDCTL_API=3 ETCDCTL_ENDPOINTS=10.0.0.5\n{text}"),
        _ => text.replace("\nsleep 1\n", &format!("\n{AWAIT_HOLDER}")),
    }
}

/// The jobs of a crontab as a shell script: the variables, and each command without its five time fields.
fn jobs(crontab: &str) -> String {
    let mut script = String::new();
    for line in crontab.lines().filter(|line| !line.starts_with('#') && !line.is_empty()) {
        match line.split_once('=') {
            Some((name, value)) if !name.contains(' ') => writeln!(script, "export {name}='{value}'").unwrap(),
            _ => {
                let command: Vec<_> = line.split_whitespace().skip(5).collect();
                writeln!(script, "{}", command.join(" ")).unwrap();
            }
        }
    }
    script
}

/// Compares a unit of the manual with the file that we install, and lets systemd check it.
fn check_unit(file: &str, text: &str, home: &Path) -> Result<(), String> {
    let installed = fs::read_to_string(root().join(file)).unwrap();
    if installed != text {
        return Err(format!("{file} differs"));
    }
    let name = Path::new(file).file_name().unwrap().to_str().unwrap();
    let unit = home.join(name);
    fs::write(&unit, text.replace("/usr/bin/fencepost", env!("CARGO_BIN_EXE_fencepost"))).unwrap();
    let checked = Command::new("systemd-analyze").arg("verify").arg(&unit).output();
    let stderr = checked.map_err(|why| format!("systemd-analyze of the package systemd is missing: {why}"))?.stderr;
    let stderr = String::from_utf8_lossy(&stderr).into_owned();
    // systemd also reads the units of this machine, and complains about them.
    if stderr.lines().any(|line| line.contains(name)) { Err(stderr) } else { Ok(()) }
}

/// The script with the test server's addresses, and with paths that the test may write to.
fn with_addresses(script: &str, store: Option<&str>, home: &Path, servers: &mut Servers) -> String {
    let home = home.display();
    let mut changes = vec![
        ("/usr/bin/fencepost", "fencepost".to_owned()),
        ("/usr/local/bin/", "./".to_owned()),
        ("/var/lib", home.to_string()),
        (" /tmp", format!(" {home}")),
        ("-g deployers", "-g \"$(id -g)\"".to_owned()),
    ];

    if store == Some("service") {
        changes.push(("127.0.0.1:7171", servers.addresses("service").0));
    } else if let Some(store) = store {
        let (one, all) = servers.addresses(store);
        changes.extend([
            ("127.0.0.1", "10.0.0.5".to_owned()),
            ("10.0.0.5,10.0.0.6,10.0.0.7", all),
            ("10.0.0.5", one),
            ("PASSWORD", "secret".to_owned()),
            ("etcdctl user add app", "etcdctl user add app:secret".to_owned()), // it would ask for the password on a terminal
        ]);
    }
    changes.into_iter().fold(script.to_owned(), |script, (from, to)| script.replace(from, &to))
}

/// Runs a script, and returns what it printed on both streams.
fn run(script: &str, goes_on: bool, code: i32, home: &Path) -> Result<String, String> {
    for word in script.split(|letter: char| letter.is_whitespace() || "'\"();".contains(letter)) {
        let program = home.join(word);
        if word.starts_with("./") && !program.exists() {
            fs::write(&program, "#!/bin/sh\necho \"$0 runs\"\n").unwrap(); // the reader's own
            fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        } else if word.ends_with(".py") {
            fs::write(&program, "").unwrap();
        }
    }

    let ours = Path::new(env!("CARGO_BIN_EXE_fencepost")).parent().unwrap();
    let path = format!("{}:{}", ours.display(), std::env::var("PATH").unwrap());
    let mut command = Command::new("bash");
    for variable in ["STORE", "NAMESPACE", "LOCK", "OWNER", "FENCE", "PRIORITY"] {
        command.env_remove(format!("FENCEPOST_{variable}"));
    }
    command.env_remove("XDG_STATE_HOME").env("HOME", home).env("PATH", path).current_dir(home);
    command.args(["-c", &format!("exec 2>&1; set -euo pipefail\n{script}")]);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());

    let ended = if goes_on {
        let mut running = Running::of(command.process_group(0));
        let first = running.line();
        kill_process_group(running.pid(), Signal::TERM).unwrap();
        let ended = running.ended();
        // Bash dies of the signal, unless the last command took its place and handled it.
        let as_asked = [-Signal::TERM.as_raw(), 128 + Signal::TERM.as_raw()].contains(&ended.code);
        let code = if as_asked { code } else { ended.code };
        Finished { code, stdout: format!("{first}\n{}", ended.stdout), ..ended }
    } else {
        finish(&mut command)
    };
    let Finished { code: actual, stdout, .. } = ended;
    if actual == code { Ok(stdout) } else { Err(format!("exit code {actual}:\n{script}\n{stdout}")) }
}
