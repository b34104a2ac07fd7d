//! The command as a pod runs it. All steps share one API server, which is slow to start.

use std::fs;

use fencepost_servers::{KubernetesServer, StoreServer};
use rustix::process::Signal;

use crate::{
    serve::Service,
    world::{Running, World, finish},
};

#[test]
#[ignore = "needs Kubernetes, user namespaces"]
fn manifests_doctor_moves_and_the_service_work() {
    let server = KubernetesServer::start();
    let world = World::on(server.url() + "&timeout=20s");
    the_commands_of_the_manifests_run_in_a_pod(&server);
    assert!(world.finish(&["doctor"]).stdout.contains("`locks` accepts new Leases"));
    a_move_holds_the_lock_in_both_stores(&world);
    a_token_without_tls_causes_a_warning(&world);
    jobs_log_in_with_a_plugin(&server);
    a_pod_with_a_kubeconfig_warns(&server);
    crate::short_faults::end_no_job(&server);

    let service = Service::start(world, &[]);
    let holder = service.hold("served");
    let by_variable = World::on("kubernetes://locks".to_owned());
    let mut rival = by_variable.command(&["run", "--wait", "0s", "served", "--", "true"]);
    finish(rival.env("KUBECONFIG", server.admin_kubeconfig())).with_code(75);
    holder.signal(Signal::KILL);
    service.world.await_free("served");
}

fn the_commands_of_the_manifests_run_in_a_pod(server: &KubernetesServer) {
    let account = tempfile::tempdir().unwrap();
    fs::copy(server.ca(), account.path().join("ca.crt")).unwrap();
    fs::write(account.path().join("namespace"), "locks").unwrap();
    fs::write(account.path().join("token"), server.token("locks", "fencepost")).unwrap();
    let pod = World::on(format!("kubernetes://?service_account={}", account.path().display()));
    let start = |arguments: Vec<&str>| {
        let mut command = pod.command(&arguments);
        command.env("KUBERNETES_SERVICE_HOST", "127.0.0.1");
        Running::of(command.env("KUBERNETES_SERVICE_PORT", server.address().port().to_string()))
    };
    for manifest in [
        include_str!("../../../../packaging/kubernetes/cronjob.yaml"),
        include_str!("../../../../packaging/kubernetes/deployment.yaml"),
    ] {
        let words = manifest.split_once("command: [fencepost, ").unwrap().1.split_once(", /usr").unwrap().0;
        let words = words.split(',').map(|word| word.trim().trim_matches('"'));
        let words = words.map(|word| if word == "0.0.0.0:8081" { "127.0.0.1:0" } else { word });
        let mut running = start(words.chain(["printenv", "FENCEPOST_FENCE"]).collect());
        running.line().parse::<u64>().unwrap();
        if manifest.contains("kind: CronJob") {
            running.ended().with_code(0);
            start(vec!["jobs", "--check", "nightly-report"]).ended().with_code(0);
        }
    }
    crate::packaging::scrape_the_service_of_the_manifest(&pod, start);
}

/// The plugin's exit code counts: a second one prints a good token too, and fails.
fn jobs_log_in_with_a_plugin(server: &KubernetesServer) {
    let world = World::on("kubernetes://locks?timeout=20s".to_owned());
    let folder = world.directory.path();
    server.url_with_plugin(server.address(), folder).unwrap();

    let kubeconfig = fs::read_to_string(folder.join("kubeconfig")).unwrap();
    let with_plugin = |name: &str, end: &str| {
        let plugin = format!(r#"command: sh, args: [-c, 'cat "$0"; echo >> "$0.runs"; {end}', "#);
        fs::write(folder.join(name), kubeconfig.replace("command: cat, args: [", &plugin)).unwrap();
        format!("{0}/missing:{0}/{name}", folder.display())
    };
    let good = with_plugin("good", "true");
    let bad = with_plugin("bad", "exit 3");

    // The job ends when the client has refreshed the token twice.
    let until_refreshed = r#"cd "$0"; until [ $(wc -l < issued.runs) -ge 3 ]; do sleep 0.1; done"#;
    let mut job = world.command(&["run", "--ttl", "9s", "plugin", "--", "sh", "-c", until_refreshed]);
    finish(job.arg(folder).env("KUBECONFIG", &good)).with_code(0);
    for subcommand in ["run", "once", "elect"] {
        let mut job = world.command(&[subcommand, subcommand, "--", "echo", "ran"]);
        let refused = finish(job.env("KUBECONFIG", &bad)).with_code(69);
        assert!(refused.stderr.contains("exit status: 3"), "{}", refused.stderr);
        assert_eq!(Running::of(job.env("KUBECONFIG", &good)).line(), "ran");
    }
}

/// The script hides any real service account behind one of this server.
fn a_pod_with_a_kubeconfig_warns(server: &KubernetesServer) {
    let world = World::on("kubernetes://locks?timeout=20s".to_owned());
    let script = r#"set -e; mount -t tmpfs none /var/run; mkdir ~/.kube; cp "$0" ~/.kube/config
        $FENCEPOST run without-account -- true; echo mounted >&2
        account=/var/run/secrets/kubernetes.io/serviceaccount; mkdir -p $account; cd $account
        cp "$1" ca.crt; echo locks > namespace; echo "$TOKEN" > token; $FENCEPOST run with-account -- true"#;
    let mut pod = world.program("unshare", &["--map-root-user", "--mount", "sh", "-c", script]);
    pod.args([server.admin_kubeconfig(), server.ca()]).env("TOKEN", server.token("locks", "fencepost"));
    pod.env("HOME", world.directory.path()).env_remove("KUBECONFIG").env("KUBERNETES_SERVICE_HOST", "127.0.0.1");
    let stderr = finish(pod.env("KUBERNETES_SERVICE_PORT", server.address().port().to_string())).with_code(0).stderr;
    let (before, after) = stderr.split_once("mounted\n").unwrap();
    assert!(!before.contains("kubectl uses") && after.contains("while kubectl uses"), "{stderr}");
}

fn a_move_holds_the_lock_in_both_stores(cluster: &World) {
    for step in ["moving_to", "moving_from"] {
        let directory = World::new(); // a move to it raises its fences beyond the clock
        let moving = World::on(format!("{}&{step}={}", cluster.store, directory.store));
        let _holder = moving.hold(&[], step);
        for world in [cluster, &directory] {
            world.finish(&["run", "--wait", "0s", step, "--", "true"]).with_code(75);
        }
    }
}

fn a_token_without_tls_causes_a_warning(cluster: &World) {
    let warns = |world: &World| world.finish(&["ls"]).stderr.contains("read the credentials");
    assert!(!warns(cluster));
    assert!(warns(&World::on(cluster.store.replace("https:", "http:"))));
}
