//! A login in a lock's name is refused. Other secrets in names and labels are stored, but never shown to people.

use crate::{serve::Service, world::World};

const PASSWORD: &str = "tulip77";
const NAME: &str = "postgres://db/shop?password=tulip77";
const LABEL: &str = "source=https://api.example/export?token=tulip77";

#[test]
fn a_login_in_a_name_is_refused_before_anything_is_stored() {
    let world = World::new();
    let name = "postgres://app:tulip77@db/shop";
    for call in ["run", "run --record", "run --once-per 1h", "run --schedule @daily", "once", "elect"] {
        let arguments: Vec<_> = call.split(' ').chain([name, "--", "echo", "ran"]).collect();
        let refused = world.finish(&arguments).with_code(64);
        assert!(refused.stderr.contains("leave it out of the name") && refused.stdout.is_empty(), "{}", refused.stderr);
        assert!(!refused.stderr.contains(PASSWORD), "{}", refused.stderr);
    }
    assert!(!world.finish(&["jobs", "--json"]).stdout.contains(PASSWORD));
}

#[test]
fn a_website_before_an_email_address_is_a_name_and_stays_masked() {
    let world = World::new();
    let name = "signup:https://idp.example.com:ann@example.com";
    let _holder = world.hold(&[], name);
    let busy = world.finish(&["run", "--wait", "0s", name, "--", "true"]).with_code(75).stderr;
    assert!(busy.contains("idp.example.com:***@example.com") && !busy.contains("ann@"), "{busy}");

    for (name, code) in [
        ("HTTP://localhost:8080:ann@example.com", 0),
        ("https://10.0.0.5:users:ann@example.com", 0),
        ("https://app:tulip77@example.com", 64),
        ("https://:tulip77@example.com", 64),
        ("https://ann@example.com:tulip77@example.com", 64),
        ("postgres://app.shop:tulip77@db", 64),
        ("git+https://ann.lee:tulip77@example.com", 64),
        ("https://idp.example.com:ann@example.com,postgres://app:tulip77@db", 64),
    ] {
        assert_eq!(world.finish(&["once", name, "--", "true"]).code, code, "{name}");
    }
}

#[test]
fn messages_listings_and_logs_mask_a_password() {
    let world = World::new();
    let first = world.finish(&["run", "--record", NAME, "--", "false"]).with_code(1);
    assert!(first.stderr.contains("may contain a password, and is stored"), "{}", first.stderr);
    let _holder = world.hold(&["--label", LABEL], NAME);
    let change = world.start(&["watch", NAME]).line();
    assert!(change.contains("password=***") && !change.contains(PASSWORD), "{change}");

    for subcommand in ["who", "break"] {
        let copied = world.finish(&[subcommand, "postgres://db/shop?password=***"]);
        assert!(copied.stderr.contains("`fencepost ls --json` shows the exact names"), "{}", copied.stderr);
    }

    for arguments in [
        &["ls"][..],
        &["who", NAME],
        &["jobs"],
        &["jobs", "--check"],
        &["run", "--wait", "0s", NAME, "--", "true"],
        &["run", "--wait", "0s", "--json", NAME, "--", "true"],
        &["run", "--wait", "0s", "-vv", NAME, "--", "true"],
        &["once", "-v", NAME, "--", "true"],
        &["break", NAME],
        &["breaks"],
    ] {
        let finished = world.finish(arguments);
        let shown = finished.stdout + &finished.stderr;
        assert!(
            shown.contains("postgres://db/shop?password=***") && !shown.contains(PASSWORD),
            "{arguments:?}: {shown}"
        );
    }
}

#[test]
fn a_password_in_a_label_causes_a_warning_and_json_keeps_the_name() {
    let world = World::new();
    let labelled = world.finish(&["run", "--label", LABEL, "a", "--", "true"]).with_code(0);
    assert!(labelled.stderr.contains("token=***\" may contain a password"), "{}", labelled.stderr);

    let _holder = world.hold(&[], NAME);
    assert_eq!(world.who(NAME)["name"], NAME);
}

#[test]
fn observe_prints_the_exact_leader_value() {
    let world = World::new();
    let mut leader = world.start(&["elect", "db", "--word", NAME, "--", "sh", "-c", "echo leads; exec sleep 600"]);
    leader.line();
    let line = world.start(&["observe", "db"]).line();
    assert!(line.ends_with(NAME), "{line}");
}

#[test]
#[ignore = "needs curl"]
fn the_metrics_and_problems_of_the_service_mask_a_password() {
    let world = World::new();
    world.finish(&["run", "--record", NAME, "--", "true"]).with_code(0);
    let _holder = world.hold(&[], NAME);
    let service = Service::start(world, &[]);

    let name = NAME.replace('/', "%2F").replace('?', "%3F");
    for (method, path) in [("GET", "metrics".to_owned()), ("POST", format!("v1/locks/{name}/take"))] {
        let request = format!("curl -s --noproxy '*' -X {method} http://{}/{path}", service.address);
        let shown = service.world.shell(&request).stdout;
        assert!(shown.contains("postgres://db/shop?password=***") && !shown.contains(PASSWORD), "{path}: {shown}");
    }
}
