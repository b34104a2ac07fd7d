//! The configuration file: a default store, and names for stores.

use std::{fs, path::PathBuf};

use serde_json::{Value, json};

use crate::world::{Finished, World, finish};

/// A user without `FENCEPOST_STORE`.
struct User(World);

impl User {
    /// A user with this configuration file. `~` in the file stands for the home directory.
    fn with_file(text: &str) -> Self {
        let user = Self(World::new());
        fs::create_dir_all(user.file().parent().unwrap()).unwrap();
        fs::write(user.file(), text.replace('~', user.home())).unwrap();
        user
    }

    fn home(&self) -> &str {
        self.0.directory.path().to_str().unwrap()
    }

    fn file(&self) -> PathBuf {
        self.0.directory.path().join(".config/fencepost/config.toml")
    }

    fn shell(&self, script: &str) -> Finished {
        // The host's own file could name a real store, so the script must not see it.
        let hide = r#"[ -e /etc/fencepost/config.toml ] || exec sh -c "$0"
            exec unshare -rm sh -c 'mount -t tmpfs none /etc/fencepost && exec sh -c "$0"' "$0""#;
        let mut command = self.0.program("sh", &["-c", hide, script]);
        for variable in ["FENCEPOST_STORE", "FENCEPOST_CONFIG", "XDG_CONFIG_HOME", "XDG_STATE_HOME"] {
            command.env_remove(variable);
        }
        let finished = finish(command.env("HOME", self.home()));
        let shorten = |text: String| text.replace(self.home(), "~");
        Finished { code: finished.code, stdout: shorten(finished.stdout), stderr: shorten(finished.stderr) }
    }

    /// The store of a job that `call` runs. The job's environment and `--json` must agree on it.
    fn store_of(&self, call: &str) -> Value {
        let finished = self.shell(&format!("{call} run --json a -- printenv FENCEPOST_STORE")).with_code(0);
        let used = finished.ending()["store_used"].clone();
        assert_eq!(used["url"], finished.stdout.trim().trim_end_matches("/."));
        used
    }
}

const FILE: &str = "[stores]\ndefault = 'prod'\nprod = 'file:~/prod'\ntest = 'file:~/test'\n";

#[test]
fn a_flag_wins_over_the_variable_and_that_over_the_file() {
    let user = User::with_file(FILE);
    let file = "~/.config/fencepost/config.toml";
    assert_eq!(
        user.store_of("$FENCEPOST"),
        json!({"url": "file:~/prod", "source": "file", "name": "prod", "file": file, "line": 3})
    );

    for (call, url, source) in [
        ("FENCEPOST_STORE=test $FENCEPOST", "file:~/test", "variable"),
        ("FENCEPOST_STORE=file:$HOME/own $FENCEPOST", "file:~/own", "variable"),
        ("FENCEPOST_STORE=test $FENCEPOST --store prod", "file:~/prod", "flag"),
        ("FENCEPOST_STORE=test $FENCEPOST --store default", "file:~/prod", "flag"),
        ("FENCEPOST_CONFIG=/dev/null $FENCEPOST", "file:~/.local/state/fencepost", "default"),
    ] {
        let used = user.store_of(call);
        assert_eq!([&used["url"], &used["source"]], [url, source], "{call}");
    }

    let report = user.shell("$FENCEPOST doctor").with_code(0).stdout;
    assert!(report.contains(&format!("file:~/prod, named prod in {file}, line 3")), "{report}");
    let typo = user.shell("$FENCEPOST --store prdo ls").with_code(64).stderr;
    assert!(typo.contains("default, prod, test"), "{typo}");
    User::with_file(&FILE.replace("default", "defualt")).shell("$FENCEPOST run a -- true").with_code(64);
}

#[test]
fn the_file_sets_the_namespace_unless_a_flag_or_the_variable_does() {
    let user = User::with_file(&format!("namespace = 'shop'\n{FILE}"));
    for (call, namespace) in [
        ("$FENCEPOST", "shop"),
        ("$FENCEPOST --store test", "shop"),
        ("FENCEPOST_STORE=file:$HOME/prod $FENCEPOST", "shop"),
        ("$FENCEPOST --store file:$HOME/prod", "shop"),
        ("FENCEPOST_NAMESPACE=own $FENCEPOST", "own"),
        ("$FENCEPOST --namespace fencepost", "fencepost"),
    ] {
        let script = format!("{call} run a -- sh -c 'printenv FENCEPOST_NAMESPACE; $FENCEPOST check a'");
        assert_eq!(user.shell(&script).with_code(0).stdout.trim(), namespace, "{call}");
    }
    assert!(user.shell("$FENCEPOST doctor").stdout.contains("namespace shop"));
    assert_eq!(User::with_file("namespace = 'shop'").store_of("$FENCEPOST")["namespace"], "shop");
}

#[test]
fn a_wrong_namespace_never_leads_to_the_default_one() {
    for (text, line) in [
        ("namespace = ''", 1),
        ("namespace = 7", 1),
        ("namespace = shop", 1),
        (&format!("{FILE}namespace = 'shop'"), 5),
    ] {
        for store in ["", "--store file:$HOME/a"] {
            let message =
                User::with_file(text).shell(&format!("$FENCEPOST {store} run a -- true")).with_code(78).stderr;
            assert!(message.contains(&format!("config.toml, line {line}: ")), "{text}: {message}");
        }
    }
}

#[test]
#[ignore = "needs user namespaces"]
fn an_entry_of_the_user_replaces_only_that_entry_of_the_host() {
    let user = User::with_file("[stores]\ntest = 'file:~/mine'");
    let etc = user.0.directory.path().join("etc/fencepost");
    fs::create_dir_all(&etc).unwrap();
    fs::write(etc.join("config.toml"), FILE.replace('~', user.home())).unwrap();
    let on_host = r#"unshare -rm sh -c 'mount --bind ~/etc /etc && exec "$0" "$@"' $FENCEPOST"#;
    assert_eq!(user.store_of(on_host)["file"], "/etc/fencepost/config.toml");
    assert_eq!(user.store_of(&format!("{on_host} --store test"))["url"], "file:~/mine");
}

#[test]
fn a_file_from_windows_works() {
    let used = User::with_file(&format!("\u{feff}{}", FILE.replace('\n', "\r\n"))).store_of("$FENCEPOST");
    assert_eq!((&used["url"], &used["line"]), (&json!("file:~/prod"), &json!(3)));
}

#[test]
fn a_broken_file_is_an_error_with_its_line_and_without_its_secrets() {
    for (text, line) in [
        ("[stores]\n\ndefault = redis://:hunter2@localhost", 3),
        ("[stores]\ndefault = 'redis://:hunter2@localhost '", 2),
        ("[stores]\ndefault = ['redis://:hunter2@localhost']", 2),
        ("[stores]\n'redis://:hunter2@localhost' = 'default'", 2),
        ("[stores]\ndefault = 'file:~/a'\ndefault = 'file:~/b'", 3),
        ("[stores]\ndefault = 'missing'", 2),
        ("[stores]\ndefault = 'default'", 2),
        ("[stores]\ndefault = ''", 2),
        ("# ours\n[store]\ndefault = 'file:~/a'", 2),
        ("stores = 'redis://:hunter2@localhost'", 1),
    ] {
        let user = User::with_file(text);
        let message = user.shell("$FENCEPOST run a -- true").with_code(78).stderr;
        assert!(message.contains(&format!("config.toml, line {line}: ")), "{text}: {message}");
        assert!(!message.contains("hunter2"), "{message}");
        user.shell("$FENCEPOST --store file:$HOME/a run a -- true && $FENCEPOST man").with_code(0);
    }
}

#[test]
fn an_unreadable_file_is_an_error_unless_it_cannot_matter() {
    // In a user namespace of its own, root too obeys the permissions of files.
    for (before, cause) in [
        ("chmod 0 config.toml; unshare -U", "Permission denied"),
        ("ln -sf gone config.toml;", "No such file"),
        ("truncate -s 2G config.toml;", "1 MiB"),
        ("truncate -s 0 config.toml;", "is empty"),
        ("FENCEPOST_CONFIG=gone", "No such file"),
        ("FENCEPOST_CONFIG=", "is empty"),
        ("echo namespace=1 | iconv -t UTF-16 >config.toml;", "not in UTF-8"),
    ] {
        let user = User::with_file(FILE);
        let call = |flags| user.shell(&format!("cd ~/.config/fencepost; export U=file:$HOME/a; {flags} run a -- true"));
        for flags in ["$FENCEPOST -q", "$FENCEPOST -q --store $U", "env FENCEPOST_STORE=$U $FENCEPOST"] {
            let message = call(format!("{before} {flags}")).with_code(78).stderr;
            assert!(message.contains(cause), "{message}");
        }
        call(format!("{before} env FENCEPOST_STORE=$U $FENCEPOST --namespace shop")).with_code(0);
    }
}

#[test]
fn work_for_several_hosts_needs_a_named_store() {
    let user = User(World::new());
    user.shell("echo '@yearly true' >~/crontab; $FENCEPOST cron --check ~/crontab").with_code(0);
    for call in [
        "cron ~/crontab",
        "serve --listen 0.0.0.0:0",
        "elect --once a -- echo ran",
        "once a -- echo ran",
        "run --schedule @yearly a -- echo ran",
        "run --once-per 1h b -- echo ran",
        "run outer -- $FENCEPOST run middle -- $FENCEPOST once b -- echo ran",
    ] {
        let refused = user.shell(&format!("$FENCEPOST -q {call}")).with_code(78);
        let line = refused.stderr.split_whitespace().last().unwrap();
        assert_eq!((line, &*refused.stdout), ("FENCEPOST_STORE=file:~/.local/state/fencepost", ""), "{call}");
        if call.ends_with("ran") {
            let named = user.shell(&format!("{} $FENCEPOST {call}", line.replace('~', "$HOME")));
            assert_eq!(named.with_code(0).stdout, "ran\n", "{call}");
        }
    }
}

/// A terminal can have an `XDG_STATE_HOME` that cron lacks.
#[test]
fn a_user_has_one_default_directory() {
    let user = User(World::new());
    for (variables, home) in [
        ("XDG_STATE_HOME=~/state", "~"),
        ("XDG_STATE_HOME=~/.local/../.local/state", "~"),
        (r#"HOME="/$HOME/a %41/""#, "~/a %41"),
    ] {
        let used = user.shell(&format!("{variables} $FENCEPOST --json run a -- true")).ending()["store_used"].clone();
        assert_eq!(used["url"], format!("file:{home}/.local/state/fencepost"), "{variables}");
    }
    for (before, code, message) in [
        ("", 0, "a is free; without --store, fencepost looks in ~/.local/state/fencepost"),
        ("mkdir -p ~/state/fencepost; XDG_STATE_HOME=~/state", 78, "FENCEPOST_STORE=file:~/state/fencepost"),
        (r"HOME=$(printf '%s\r' ~)", 64, "HOME ends with a carriage return"),
        ("HOME=relative", 64, "there is no default store"),
    ] {
        let stderr = user.shell(&format!("{before} $FENCEPOST who a")).with_code(code).stderr;
        assert!(stderr.contains(message), "{stderr}");
    }
}

#[test]
#[ignore = "needs Redis"]
fn a_command_gets_the_name_of_a_store_whose_url_has_a_password() {
    let (server, _) = World::on_redis(&[]);
    server.cli(&["CONFIG", "SET", "requirepass", "hunter2"]);
    let user = User::with_file(&format!("[stores]\nprod = 'redis://:hunter2@{}'", server.address()));
    let nested = "$FENCEPOST --store prod --json run a -- sh -c 'env; $FENCEPOST doctor && $FENCEPOST check a'";
    let finished = user.shell(nested).with_code(0);
    assert!(!(finished.stdout + &finished.stderr).contains("hunter2"));
}

#[tokio::test]
async fn the_library_refuses_to_choose_another_namespace_than_the_cli() {
    if let Ok(store) = std::env::var("OPENS") {
        drop(fencepost::Locks::open(&store).await.unwrap());
        return;
    }
    let this = format!("{:?} the_library_refuses_to_choose", std::env::current_exe().unwrap());
    let (url, shop) = ("file:$HOME/locks", "namespace = 'shop'");
    for (first_line, variables, refused_for) in [
        ("", "OPENS=prod FENCEPOST_NAMESPACE=shop".into(), "FENCEPOST_NAMESPACE"),
        (shop, format!("OPENS={url} FENCEPOST_NAMESPACE=shop"), "FENCEPOST_NAMESPACE"),
        (shop, "OPENS=prod FENCEPOST_NAMESPACE=fencepost".into(), "FENCEPOST_NAMESPACE"),
        (shop, format!("OPENS={url}"), "the configuration file"),
        (shop, format!("OPENS={url} FENCEPOST_NAMESPACE=fencepost"), ""),
        (shop, format!("OPENS=default FENCEPOST_STORE={url}"), ""),
        (shop, "OPENS=prod FENCEPOST_NAMESPACE=shop".into(), ""),
        (shop, "OPENS=memory:own".into(), ""),
        ("namespace = broken", format!("OPENS={url}"), ""),
    ] {
        let ran = User::with_file(&format!("{first_line}\n{FILE}")).shell(&format!("{variables} {this}"));
        let expected =
            if refused_for.is_empty() { "ok. 1 passed".into() } else { format!("{refused_for} gives the CLI") };
        assert!(ran.stdout.contains(&expected), "{first_line} {variables}: {}", ran.stdout);
    }
}

#[tokio::test]
async fn the_library_knows_the_same_names_and_namespace() {
    if std::env::var_os("FENCEPOST_LOCK").is_some_and(|lock| lock == "by-name") {
        for (store, is_free) in [("prod", false), ("default", false), ("test", true)] {
            let locks = fencepost::Locks::open(store).await.unwrap().for_efficiency();
            let attempt = locks.lock("by-name").wait(fencepost::Wait::Once).attempt().await.unwrap();
            assert_eq!(matches!(attempt, fencepost::Attempt::Acquired(_)), is_free, "{store}");
        }
        return;
    }
    let this = format!("{:?} the_library_knows_the_same_names", std::env::current_exe().unwrap());
    for (first_line, env) in [("", "-u FENCEPOST_STORE"), ("namespace = 'shop'", "-u FENCEPOST_NAMESPACE")] {
        let user = User::with_file(&format!("{first_line}\n{FILE}"));
        let inside = user.shell(&format!("$FENCEPOST run by-name -- env {env} {this}"));
        assert!(inside.stdout.contains("ok. 1 passed"), "{}", inside.stdout);
    }
}

#[test]
#[ignore = "needs Redis"]
fn a_store_that_is_passed_on_gets_the_namespace_of_another_file() {
    if std::env::var_os("FENCEPOST_LOCK").is_some_and(|lock| lock == "passed-on") {
        let store = fencepost::config::resolve("default").unwrap();
        assert_eq!(store.namespace().unwrap(), Some(fencepost::Namespace::new("shop").unwrap()));
        return;
    }
    let (server, _) = World::on_redis(&[]);
    server.cli(&["CONFIG", "SET", "requirepass", "hunter2"]);
    let user = User::with_file(&format!("[stores]\ndefault = 'redis://:hunter2@{}'", server.address()));
    let other = User::with_file("namespace = 'shop'");
    let this = format!("{:?} --ignored a_store_that_is_passed_on_gets", std::env::current_exe().unwrap());
    let inside = user.shell(&format!("$FENCEPOST run passed-on -- env HOME={} {this}", other.home()));
    assert!(inside.stdout.contains("ok. 1 passed"), "{}", inside.stdout);
}

#[test]
#[ignore = "needs Redis"]
fn a_name_that_is_passed_on_leads_to_the_same_store_or_to_none() {
    let (server, _) = World::on_redis(&[]);
    server.cli(&["CONFIG", "SET", "requirepass", "hunter2"]);
    let user = User::with_file(&format!("[stores]\nprod = 'redis://:hunter2@{}'", server.address()));
    let other = User::with_file(FILE);
    for (outside, inside, code) in [
        ("", format!("HOME={}", other.home()), 75),
        ("FENCEPOST_CONFIG=.config/fencepost/config.toml", format!("cd {};", other.home()), 75),
        ("", format!("cp {:?} {:?};", other.file(), user.file()), 78),
    ] {
        let nested = format!("unset FENCEPOST_LOCK; {inside} $FENCEPOST run --wait 0s a -- true");
        user.shell(&format!("cd; {outside} $FENCEPOST --store prod run a -- sh -c '{nested}'")).with_code(code);
    }
}

/// A process inherits such variables after `su` or `sudo -E`.
#[test]
#[ignore = "needs user namespaces"]
fn an_inherited_directory_that_the_user_cannot_enter_causes_a_warning() {
    let user = User::with_file(FILE);
    user.shell("mkdir -p ~/other && mkdir -m 0 ~/other/.config").with_code(0);
    for (variable, store) in [("XDG_CONFIG_HOME=~/other/.config", "~/prod"), ("HOME=~/other", "~/other/.local")] {
        let script = format!("{variable} unshare -U $FENCEPOST run a -- printenv FENCEPOST_STORE");
        let Finished { stdout, stderr, .. } = user.shell(&script).with_code(0);
        assert!(stdout.contains(store), "{stdout}");
        assert_eq!(stderr.matches("cannot enter ~/other/.config").count(), 1, "{stderr}");
    }
}

#[test]
fn who_names_its_store() {
    let user = User::with_file(FILE);
    let lock: Value = serde_json::from_str(&user.shell("$FENCEPOST who --json a").with_code(0).stdout).unwrap();
    assert_eq!(lock["store_used"], user.store_of("$FENCEPOST"));
}
