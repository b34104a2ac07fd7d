use fencepost::{
    clock::wall_unix_ms,
    scheduler::{Scheduled, TickOutcome},
};

use super::*;
use crate::commands::cron::options::Options;

/// `;` parts the lines, and `=` begins the name of the next one.
fn crontab(lines: &str) -> Crontab {
    let text = lines.replace(';', "\n").replace('=', "# fencepost: --name ");
    Crontab::load(Path::new("crontab"), text.as_bytes(), &Options { seconds: true, ..Options::default() }).unwrap()
}

/// Loads a file with one line, and returns its job. The host has read the file so many minutes ago.
async fn load(locks: &Locks<Efficiency>, line: &str, minutes_ago: u64) -> (String, Scheduled<Efficiency>) {
    let mut crontab = crontab(line);
    let entry = crontab.entries.values_mut().next().unwrap();
    entry.loaded_unix_ms = wall_unix_ms(&**locks.clock()) - minutes_ago * 60_000;
    let loaded = (entry.launch.name.clone(), job::scheduled(locks, entry).unwrap());
    store(locks, Path::new("crontab"), None, &crontab).await.unwrap();
    loaded.1.outlook().await.unwrap();
    loaded
}

async fn runs(job: &Scheduled<Efficiency>) -> bool {
    matches!(job.run(async |_, _| Ok::<_, Error>(())).await.unwrap(), TickOutcome::Succeeded(()))
}

#[tokio::test]
async fn a_replaced_job_counts_again_if_it_still_runs_after_an_hour() {
    for (minutes_ago, is_expected) in [(50, false), (70, true)] {
        let locks = Locks::open(&format!("memory:replaced-{minutes_ago}")).await.unwrap().for_efficiency();
        let (name, old) = load(&locks, "* * * * * * php artisan a", 100).await;
        load(&locks, "* * * * * * php artisan b", minutes_ago).await;
        assert!(runs(&old).await);

        let job = locks.jobs().get(&name).await.unwrap();
        assert_eq!(job.health(wall_unix_ms(&**locks.clock())).next_due_unix_ms.is_some(), is_expected);
    }
}

#[tokio::test]
async fn a_rollback_does_not_repeat_the_tick_of_the_edited_line() {
    let locks = Locks::open("memory:rollback").await.unwrap().for_efficiency();
    load(&locks, "@yearly php artisan a", 2_000_000).await;
    assert!(runs(&load(&locks, "@yearly php artisan b", 1_000_000).await.1).await);
    assert!(!runs(&load(&locks, "@yearly php artisan a", 0).await.1).await);
}

#[test]
fn a_similar_line_alone_does_not_relate_the_files_of_two_hosts() {
    let version = |lines| Version::of(&crontab(lines));
    let backup = version("@daily php artisan backup");
    let stored = Stored::after(Some(Stored::after(None, &backup, "a")), &backup, "b");
    assert_eq!(
        ["a", "b", "c"].map(|host| stored.precedes(&version("@daily php artisan mails"), host)),
        [true, true, false]
    );

    let stored = Stored::after(None, &version("@daily php artisan backup; @hourly sync"), "a");
    assert!(stored.precedes(&version("@daily php artisan mails; @hourly sync"), "c"));
}

#[test]
fn a_version_in_an_older_record_keeps_its_hosts_and_is_replaced_only_by_the_same_command() {
    let version = |lines| Version::of(&crontab(lines));
    let unchanged = version("@daily sh cleanup 30");
    let name = unchanged.0.keys().next().unwrap();
    let stored = serde_json::json!({"jobs": {name: {"default_name": name, "schedule": "@daily"}}, "hosts": ["a"]});
    let stored: Stored = serde_json::from_value(stored).unwrap();

    assert_eq!(stored.jobs.edits(&version("@daily sh invoices")), []);
    assert_eq!(stored.jobs.edits(&version("=cleanup; @daily sh cleanup 30")).len(), 1);
    assert_eq!(Stored::after(Some(stored), &unchanged, "b").hosts, ["b", "a"]);
}

#[test]
fn only_a_clear_successor_replaces_a_line() {
    let version = |lines| Version::of(&crontab(lines));
    for (before, after, edits) in [
        ("0 3 * * * php artisan a", "0  3 * * * cd /srv && /bin/php artisan b", 1),
        ("@daily php artisan a; @daily php artisan b", "@daily php artisan b; @daily php artisan c", 1),
        ("@daily php artisan a; @hourly php artisan b", "@daily php artisan c; @hourly php artisan d", 2),
        ("@daily php artisan a; @daily php artisan b", "=a; @daily php artisan a; =b; @hourly php artisan b", 2),
        ("@daily php artisan a; @daily php artisan b", "=a; @daily php artisan a", 1),
        ("@daily php artisan a; @daily php artisan b", "@daily php artisan b", 0),
        ("@daily php artisan a; @daily php artisan b", "@daily php artisan c", 0),
        ("@daily php artisan a", "@daily php artisan b; @daily php artisan c", 0),
        ("@daily php artisan a", "@hourly php artisan b", 0),
        ("@daily php artisan a", "@daily perl a", 0),
        ("@daily sh cleanup", "@daily sh invoices", 0),
        ("@daily sh cleanup 30; @daily sh mails a", "@daily sh cleanup 60; @daily sh mails b", 2),
        ("=php-20270101; @daily php artisan a", "@daily php artisan b", 0),
    ] {
        assert_eq!(version(before).edits(&version(after)).len(), edits, "{before} -> {after}");
    }
}

fn daily(command: &str) -> Version {
    Version::of(&crontab(&format!("@daily {command}")))
}

#[test]
fn a_new_release_is_an_edit_and_another_script_is_not() {
    for (command, before, after, is_edit) in [
        ("make -C /srv/releases/{} backup", "r1", "r2", true),
        ("make -C /srv/releases/{} backup", "3fa9c1d", "b07e2f4", true),
        ("npm --prefix /srv/shop-{} run sync", "1", "2", true),
        ("uv run --project /srv/{} mails", "r1", "r2", true),
        ("php tool-{}.phar clean", "1.1", "1.2.1", true),
        ("java -jar shop_{}.jar", "1.1", "1.2", true),
        ("java -jar shop{}.jar", "-1.2-SNAPSHOT", "-41", true),
        ("java -jar shop{}.jar", "", "-a3f9c1d", true),
        ("java -jar shop-{}.jar", "1.2-14-g3fa9c1d", "1.3.0.RC1", true),
        ("java -jar shop-{}.jar", "build41", "build42", true),
        ("uv run --project /srv/shop-{} mails", "1", "2", true),
        ("npx prisma@{} migrate", "5.1", "5.2", true),
        ("sudo -u www php{} artisan mails", "7", "8.2", true),
        ("kubectl exec web-{} -- report", "7d1f", "9c2e", true),
        ("docker run --rm shop:{} cleanup", "blue", "main-3fa9c1d", true),
        ("npx prisma@{} migrate", "5", "6", true),
        ("docker run --platform linux/amd64 registry.example/shop.api:{} cleanup", "v1", "v2-alpine", true),
        ("docker run --shm-size 1g shop:{} cleanup", "1.2-alpine", "1.3-slim", true),
        ("chroot /srv/releases/{} backup", "20270103", "20270104", true),
        ("sh /srv/{}/cron.sh", "billing", "reports", true),
        ("ssh {} backup", "db-1", "db-2", false),
        ("ssh root@{} backup", "10.0.0.5", "10.0.0.6", false),
        ("kubectl exec {} -- backup", "db-0", "db-1", false),
        ("docker exec {} backup", "shop-db01", "shop-db02", false),
        ("sudo -u {} backup", "shop_1", "shop_2", false),
        ("bash -e /srv/{}", "job-1", "job-2", false),
        ("node --no-warnings /srv/{}.js", "job-1", "job-2", false),
        ("sh {}", "job1.sh", "job2.sh", false),
        ("sh {}", "job-1.sh", "job-2.sh", false),
        ("sh {}", "job10", "job11", false),
        ("flock -n /run/lock ./{}", "job-1", "job-2", false),
        ("kubectl exec web -- {}", "2fa", "3ds", false),
        ("python3 -m shop.{}", "job_1", "job_2", false),
        ("docker run --rm {}:latest", "job-1", "job-2", false),
        ("curl localhost:{}", "8080", "8081", false),
        ("python3 {}.py", "01", "02", false),
        ("java -jar shop-1.2-{}.jar", "mails", "invoices", false),
        ("uv run --project /srv/{}", "r1 mails", "r2 invoices", false),
        ("docker run shop:v2 {}", "sync:s3", "sync:b2", false),
        ("curl https://shop.example/cron/{}", "1", "2", false),
    ] {
        let [old, new] = [before, after].map(|part| daily(&command.replace("{}", part)));
        assert_eq!(old.edits(&new).len(), usize::from(is_edit), "{command}: {before} -> {after}");
    }
}

/// The hashes are those that older records have for the first command.
#[test]
fn an_edit_is_recognized_in_a_record_that_has_only_the_subject() {
    for (before, hash, after, is_edit) in [
        ("sh cleanup 30", "9629", "sh cleanup 60", true),
        ("python3 mails.py 30", "4004", "python3 mails.py 60", true),
        ("make -C /srv/r1 backup", "2b9f", "make -C /srv/r1 backup all", true),
        ("make -C /srv/r1 backup", "2b9f", "make -C /srv/r1 invoices", false),
        ("java -jar shop-1.2.jar", "d46e", "java -jar mails-1.2.jar", false),
        ("java -jar shop-1.2.jar", "d46e", "java -jar shop-1.3.jar", true),
        ("java -jar shop.jar 30", "d46e", "java -jar shop.jar 60", true),
        ("docker run shop:blue cleanup", "10f3", "docker run shop:green cleanup", true),
        ("sh job1.sh", "8333", "sh job2.sh", false),
        ("python3 mails.py", "4004", "python3 invoices.py", false),
    ] {
        let mut theirs = daily(before);
        for line in theirs.0.values_mut() {
            assert_eq!(line.subject.as_deref(), Some(hash), "other hosts would misread {before}");
            let stored = serde_json::json!({"default_name": line.default_name, "schedule": "@daily", "subject": hash});
            *line = serde_json::from_value(stored).unwrap();
        }
        assert_eq!(theirs.edits(&daily(after)).len(), usize::from(is_edit), "{before} -> {after}");
    }
}
