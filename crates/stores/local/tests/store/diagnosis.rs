//! `fencepost doctor` on directories with wrong settings, and on a healthy one.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use fencepost_core::{
    claim::Patience,
    diagnosis::{Finding, Severity},
};

use super::{
    Scene, claim,
    elsewhere::{in_namespaces, task},
    granted, open,
};

async fn findings(directory: &Path) -> Vec<Finding> {
    open(directory).unwrap().diagnose().await.unwrap()
}

#[track_caller]
fn assert_finding(findings: &[Finding], check: &str, severity: Severity, words: &str) {
    let finding = findings.iter().find(|finding| finding.check == check).unwrap();
    assert!(finding.severity == severity && finding.to_string().contains(words), "{finding:?}");
}

#[tokio::test]
async fn the_permissions_of_a_directory_are_reported_and_nothing_is_made() {
    let scene = Scene::new();
    let base = scene.directory.path().join("new");
    let before = findings(&base).await;
    assert_finding(&before, "rights", Severity::Ok, "may write");
    assert_finding(&before, "space", Severity::Ok, "room");
    assert!(!base.exists());

    for (mode, severity, words) in [
        (0o700, Severity::Ok, "one user"),
        (0o2770, Severity::Ok, "the group"),
        (0o770, Severity::Risk, "setgid"),
        (0o1777, Severity::Ok, "every user can lock"),
        (0o777, Severity::Risk, "chmod 1777"),
    ] {
        fs::create_dir_all(&base).unwrap();
        fs::set_permissions(&base, fs::Permissions::from_mode(mode)).unwrap();
        assert_finding(&findings(&base).await, "sharing", severity, words);
    }
    granted(&open(&base).unwrap(), &claim("a")).await;
    assert_finding(&findings(&base).await, "files", Severity::Ok, "all files");

    // The dangling link acts like a queue that is removed between the listing and the check.
    std::os::unix::fs::symlink("gone", base.join("fencepost/a.queue")).unwrap();
    assert_finding(&findings(&base).await, "files", Severity::Ok, "all files");
    fs::set_permissions(&base, fs::Permissions::from_mode(0o1777)).unwrap();
    assert_finding(&findings(&base).await, "sharing", Severity::Risk, "new/fencepost");
    fs::write(base.join("fencepost/b.lock"), "junk").unwrap();
    assert_finding(&findings(&base).await, "files", Severity::Unusable, "b.lock is truncated");

    let range_file = base.join("fencepost/.floor");
    fs::write(&range_file, "no counter").unwrap();
    assert_finding(&findings(&base).await, "files", Severity::Unusable, ".floor");
    fs::remove_file(&range_file).unwrap();
    assert_finding(&findings(&base).await, "files", Severity::Unusable, ".floor");
}

/// Each case runs in a mount namespace of its own, which a script prepares.
#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "needs user namespaces"]
async fn file_systems_and_cleaners_are_reported() {
    const SYSTEMD: &str = "mount -t tmpfs none /run; mkdir -p /run/systemd/system /run/tmpfiles.d; : >/run/tmpfiles.d/tmp.conf; \
                           echo \"d $1 1777 root root 10d\" >/run/tmpfiles.d/doctor-test.conf";
    const OVERLAY: &str = "mount -t tmpfs none /mnt; mkdir /mnt/a /mnt/b /mnt/c; \
                           mount -t overlay -o lowerdir=/mnt/a,upperdir=/mnt/b,workdir=/mnt/c none \"$1\"";

    let Some((what, directory)) = task() else {
        for (what, script) in [
            ("memory", "mount -t tmpfs -o size=256k none \"$1\""),
            ("read-only", "mount --bind \"$1\" \"$1\"; mount -o remount,bind,ro \"$1\""),
            ("overlay", OVERLAY),
            ("cleaner", SYSTEMD),
        ] {
            let scene = Scene::new();
            in_namespaces("diagnosis::file_systems_and_cleaners_are_reported", what, script, scene.directory.path());
        }
        return;
    };

    let found = findings(&directory).await;
    match &*what {
        "memory" => {
            assert_finding(&found, "file-system", Severity::Efficiency, "after a restart of the host, fences repeat");
            assert_finding(&found, "space", Severity::Risk, "new locks are refused");
        }
        "read-only" => assert_finding(&found, "rights", Severity::Unusable, "is mounted read-only"),
        "overlay" => assert_finding(&found, "file-system", Severity::Risk, "in a new container"),
        _ => {
            assert_finding(&found, "cleaners", Severity::Risk, "older than 10d");
            let exclusion = format!("x {}\n", directory.join("fencepost").display());
            fs::write("/run/tmpfiles.d/doctor-other.conf", exclusion).unwrap();
            assert_finding(&findings(&directory).await, "cleaners", Severity::Ok, "does not remove");
            fs::write("/run/tmpfiles.d/tmp.conf", format!("D {} 1777 root root -", directory.display())).unwrap();
            assert_finding(&findings(&directory).await, "cleaners", Severity::Efficiency, "at each start of the host");
        }
    }
}

#[tokio::test]
async fn c4_a_link_whose_target_is_missing_is_named() {
    let scene = Scene::new();
    let link = scene.directory.path().join("volume");
    std::os::unix::fs::symlink("unmounted", &link).unwrap();
    assert_finding(&findings(&link).await, "rights", Severity::Unusable, "target is missing");
    let error = open(&link).unwrap().claim(&claim("a"), Patience::Once).await.unwrap_err();
    assert!(error.to_string().contains("target is missing"), "{error}");
}
