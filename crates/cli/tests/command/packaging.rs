//! The shipped units and manifests: which store they use, and when they stop.

use std::{fs, path::Path};

use fencepost_servers::manual;

use crate::{
    schedules::daily,
    world::{Running, World, finish},
};

/// The name and the text of each file with this extension, in a folder of `packaging`.
fn shipped(folder: &str, extension: &str) -> Vec<(String, String)> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../packaging").join(folder);
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let paths = paths.filter(|path| path.extension().is_some_and(|its| its == extension));
    let files = Vec::from_iter(paths.map(|path| (path.display().to_string(), fs::read_to_string(path).unwrap())));
    assert!(!files.is_empty());
    files
}

/// The values of all lines of a unit that set `key`.
fn values<'a>(unit: &'a str, key: &str) -> Vec<&'a str> {
    unit.lines().filter_map(|line| line.strip_prefix(key)?.strip_prefix('=')).collect()
}

/// On the local directory, every host would lead and run each job.
#[test]
fn a_unit_without_a_store_refuses_to_start() {
    let world = World::new();
    let crontab = world.directory.path().join("crontab");
    fs::write(&crontab, "@yearly true\n").unwrap();
    for (name, unit) in shipped("systemd", "service") {
        // With any other type, `systemctl start` succeeds before the program has looked for its store.
        assert!(matches!(values(&unit, "Type")[..], ["notify" | "oneshot"]), "{name}");
        assert_eq!(values(&unit, "EnvironmentFile"), ["-/etc/fencepost/store"], "{name}");

        let line = values(&unit, "ExecStart")[0].replace(":7171", ":0");
        let words = shlex::split(&line.replace("/etc/fencepost/crontab", crontab.to_str().unwrap())).unwrap();
        let mut command = world.command_without_store(&[]);
        command.args(&words[1..]);
        command.envs(values(&unit, "Environment").iter().map(|variable| variable.split_once('=').unwrap()));
        let refused = finish(&mut command);
        assert!(refused.code != 0 && refused.stderr.contains("no store is"), "{name}: {}", refused.stderr);
    }
}

#[test]
fn a_tick_that_another_host_runs_is_a_success_and_one_behind_a_hung_run_is_not() {
    let file = |folder, extension, name| shipped(folder, extension).into_iter().find(|(its, _)| its.ends_with(name));
    let (_, unit) = file("systemd", "service", "nightly-report.service").unwrap();
    assert_eq!(values(&unit, "SuccessExitStatus"), [""; 0]);
    let (_, manifest) = file("kubernetes", "yaml", "cronjob.yaml").unwrap();
    let command = manifest.split_once("command: [").unwrap().1.split_once(']').unwrap().0.replace(',', "");

    let hosts = [values(&unit, "ExecStart")[0], &command].map(|line| {
        let line = line.replace("0 3 * * *", &daily().0).replace("/usr/local/bin/nightly-report", "echo ran");
        let words = shlex::split(&line.replace("--max-hold", "--wait 0s --max-hold")).unwrap();
        let world = World::new();
        let hung = world.hold(&[], "nightly-report");
        let mut call = world.command(&[]);
        let blocked = Running::of(call.args(&words[1..]).env("TZ", "UTC"));
        (world, hung, call, blocked)
    });
    for (_world, hung, mut call, blocked) in hosts {
        assert!(blocked.ended().with_code(79).stderr.contains("busy: nightly-report is held by "));
        drop(hung);
        assert_eq!([(); 2].map(|()| finish(&mut call).with_code(0).stdout), ["ran\n", ""]);
    }
}

/// systemd stops units in the reverse order of their start.
#[test]
fn a_unit_stops_before_a_store_on_its_host() {
    for (name, unit) in shipped("systemd", "service") {
        let earlier = Vec::from_iter(values(&unit, "After").into_iter().flat_map(str::split_whitespace));
        for store in ["redis-server", "postgresql", "mariadb", "mysql", "etcd", "zookeeper"] {
            assert!(earlier.contains(&format!("{store}.service").as_str()), "{name} may outlive {store}");
        }
    }
}

/// Two manifests have the same Deployment. If their stores differed, a rollout from one to the other would have two
/// leaders.
#[test]
fn all_manifests_name_the_same_store() {
    for (name, manifest) in shipped("kubernetes", "yaml") {
        let stores = manifest.matches(r#"- {name: FENCEPOST_STORE, value: "kubernetes://"}"#).count();
        assert_eq!(stores, manifest.matches("containers:").count(), "{name}");
    }
}

#[test]
#[ignore = "needs curl, openssl"]
fn the_manifest_of_the_service_works_with_the_secrets_of_its_guide() {
    let world = World::new();
    scrape_the_service_of_the_manifest(&world, |arguments| world.start(&arguments));
}

pub(crate) fn scrape_the_service_of_the_manifest(pod: &World, start: impl Fn(Vec<&str>) -> Running) {
    let secrets = pod.directory.path().to_str().unwrap();
    let example = manual::example("operations/deployment.md", "kubectl create secret");
    let (script, _) = example.split_once("\nkubectl create secret").unwrap();
    pod.shell(&format!("set -e; cd {secrets}\n{script}")).with_code(0);

    let manifest = include_str!("../../../../packaging/kubernetes/serve.yaml")
        .replace("0.0.0.0:7171", "127.0.0.1:0")
        .replace("/etc/fencepost", secrets)
        .replace("$(NAMESPACE)", "locks");
    assert_eq!(manifest.matches("httpGet").count(), manifest.matches("scheme: HTTPS").count());
    let arguments = manifest.split_once("args:\n").unwrap().1.split_once("env:\n").unwrap().0;
    let mut service = start(arguments.lines().filter_map(|line| line.trim().strip_prefix("- ")).collect());
    let address = service.error_with("serving locks at").rsplit(' ').next().unwrap().to_owned();

    let curl = format!("cd {secrets}; curl -fsS --noproxy '*' --cacert tls.crt --connect-to ::{address}");
    let scrape = format!("{curl} https://fencepost:7171/metrics");
    assert!(pod.shell(&scrape).stderr.contains("401"));
    let metrics = pod.shell(&format!("{scrape} --oauth2-bearer $(cut -d' ' -f2 tokens)")).with_code(0).stdout;
    assert!(metrics.contains("fencepost_jobs_readable"), "{metrics}");
}
