//! Copies of a directory.

use std::{
    collections::BTreeMap,
    fs::{self, File, FileTimes},
    io::{self, Read},
    os::unix::fs::{MetadataExt, PermissionsExt, symlink},
    path::{Component, Path, PathBuf},
};

use super::job::{Difference, Differs, Failure, Job, Outcome};

/// The most bytes that the task copies or compares before it yields.
const PIECE: u64 = 16 << 20;

/// Runs the job in copies of a directory, never in the original, and removes the copies. Returns `None` if `stop`
/// completed first. Both copies have the same path while the job runs in them, so that a path that the job records does
/// not differ.
///
/// # Errors
/// When the directory cannot be copied or the command cannot be started.
///
/// # Cancel safety
/// Dropping the future kills the job and removes the copies.
pub async fn in_directories(
    job: &Job,
    directory: &Path,
    stop: impl Future<Output = ()>,
) -> Result<Option<Outcome>, Failure> {
    let temporary = std::env::temp_dir();
    // Keep the copies private: the original may rely on a parent directory to keep other users from its files.
    let private = fs::Permissions::from_mode(0o700);
    let copies = Copies(tempfile::Builder::new().permissions(private).tempdir().map_err(at(&temporary))?);
    let original = directory.canonicalize().map_err(at(directory))?;
    if copies.0.path().canonicalize().map_err(at(&temporary))?.starts_with(&original) {
        let of = directory.display();
        let into = temporary.display();
        return Err(Failure::Failed(format!(
            "the copies of {of} would lie in it, at {into}: set TMPDIR to a directory outside of it"
        )));
    }

    let [here, once, other] = ["job", "once", "other"].map(|name| copies.0.path().join(name));
    let compared = async {
        let originals = [original.clone(), std::path::absolute(directory).map_err(at(directory))?];
        let outside = copy(&originals, &here, &here).await?;
        copy(&originals, &other, &here).await?;
        let job = &placed(job, &original, &here);
        let onto = |command: &mut tokio::process::Command| {
            command.current_dir(&here).env("PWD", &here);
        };
        let alone = job.once(onto).await?;
        fs::rename(&here, &once).and_then(|()| fs::rename(&other, &here)).map_err(at(&here))?;
        let together = job.twice(onto).await?;
        Ok(Outcome { once: alone, twice: together, differences: compare(&once, &here).await?, outside })
    };

    tokio::select! {
        outcome = compared => outcome.map(Some),
        () = stop => Ok(None),
    }
}

/// The directory with the copies, which its drop removes.
struct Copies(tempfile::TempDir);

impl Drop for Copies {
    /// Makes all directories writable first, since only root can remove files from a read-only directory.
    fn drop(&mut self) {
        let mut directories = vec![self.0.path().to_owned()];
        while let Some(directory) = directories.pop() {
            let _ = fs::set_permissions(&directory, std::os::unix::fs::PermissionsExt::from_mode(0o700));
            let entries = fs::read_dir(&directory).into_iter().flatten().flatten();
            let below = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
            directories.extend(below.map(|entry| entry.path()));
        }
    }
}

/// Resolves the path of the job's program: first in the copy, then in the user's working directory.
/// It replaces a program inside the original with its copy, since scripts often work in their own directory.
fn placed(job: &Job, original: &Path, here: &Path) -> Job {
    let mut job = job.clone();
    if let Some(program) = job.command.first_mut()
        && let path = Path::new(program)
        && path.components().count() > 1
        && (path.is_absolute() || !here.join(path).exists() && path.exists())
        && let Some((Ok(directory), name)) = path.parent().map(Path::canonicalize).zip(path.file_name())
    {
        let inside = directory.strip_prefix(original).map(|rest| here.join(rest));
        *program = inside.unwrap_or(directory).join(name).into();
    }
    job
}

/// Adds the path to an error, and advice if the disk is full.
fn at(path: &Path) -> impl Fn(io::Error) -> Failure + '_ {
    move |error| {
        let full = error.kind() == io::ErrorKind::StorageFull;
        let help = if full { "; TMPDIR says where the copies are made" } else { "" };
        Failure::Failed(format!("{}: {error}{help}", path.display()))
    }
}

/// Copies a directory; `originals` are two names for it. An absolute link into the directory then points into
/// `seen_as`. Returns the links that lead out of the directory. The caller can cancel it between any two pieces.
async fn copy(originals: &[PathBuf; 2], to: &Path, seen_as: &Path) -> Result<Vec<String>, Failure> {
    let root = &originals[0];
    fs::create_dir(to).map_err(at(to))?;

    let mut directories = vec![PathBuf::new()];
    let mut outside = Vec::new();
    let mut next = 0;
    while let Some(below) = directories.get(next).cloned() {
        next += 1;
        let from = root.join(&below);
        for entry in fs::read_dir(&from).map_err(at(&from))? {
            tokio::task::yield_now().await;
            let entry = entry.map_err(at(&from))?;
            let below = below.join(entry.file_name());
            let source = entry.path();
            let kind = entry.file_type().map_err(at(&source))?;
            let target = to.join(&below);

            if kind.is_dir() {
                fs::create_dir(&target).map_err(at(&target))?;
                directories.push(below);
            } else if kind.is_symlink() {
                let leads = fs::read_link(&source).map_err(at(&source))?;
                let inside = originals.iter().find_map(|root| leads.strip_prefix(root).ok());
                if inside.is_none() && leads_out(&below, &leads) {
                    outside.push(below.display().to_string());
                }
                symlink(inside.map_or_else(|| leads.clone(), |rest| seen_as.join(rest)), &target)
                    .map_err(at(&target))?;
            } else if kind.is_file() {
                copy_file(&source, &target).await?;
            }
            // Sockets and pipes belong to running processes, and have no content.
        }
    }

    // Copy the directories' permissions last, since some directories may be read-only.
    for below in directories.iter().rev() {
        let from = root.join(below);
        let to = to.join(below);
        File::open(&to).and_then(|to| copy_metadata(&fs::metadata(&from)?, &to)).map_err(at(&from))?;
    }
    Ok(outside)
}

async fn copy_file(source: &Path, target: &Path) -> Result<(), Failure> {
    let mut from = File::open(source).map_err(at(source))?;
    let mut to = File::create(target).map_err(at(target))?;
    while io::copy(&mut (&mut from).take(PIECE), &mut to).map_err(at(target))? > 0 {
        tokio::task::yield_now().await;
    }
    copy_metadata(&from.metadata().map_err(at(source))?, &to).map_err(at(target))
}

/// Copies the permissions and the time, since build tools look at them.
fn copy_metadata(from: &fs::Metadata, to: &File) -> io::Result<()> {
    to.set_times(FileTimes::new().set_modified(from.modified()?))?;
    to.set_permissions(from.permissions())
}

/// Whether the link at `place` leads out of the directory. It looks only at the link's text.
fn leads_out(place: &Path, leads: &Path) -> bool {
    let mut depth = place.components().count() as i64 - 1;
    leads.is_absolute()
        || leads.components().any(|component| {
            match component {
                Component::ParentDir => depth -= 1,
                Component::Normal(_) => depth += 1,
                _ => {}
            }
            depth < 0
        })
}

async fn compare(once: &Path, twice: &Path) -> Result<Vec<Differs>, Failure> {
    let one = walk(once).await?;
    let two = walk(twice).await?;
    let mut differences = Vec::new();
    for (path, kind) in &one {
        match two.get(path) {
            None => differences.push((path.clone(), Difference::OnlyOnce)),
            Some(other) if other != kind => differences.push((path.clone(), Difference::Kind)),
            Some(_) if !same_content(&once.join(path), &twice.join(path)).await? => {
                differences.push((path.clone(), Difference::Content));
            }
            Some(_) => {}
        }
    }

    let only_twice = two.into_keys().filter(|path| !one.contains_key(path));
    differences.extend(only_twice.map(|path| (path, Difference::OnlyTwice)));
    differences.sort_by(|a, b| a.0.cmp(&b.0));
    let describe = |(path, how): (PathBuf, Difference)| Differs { what: path.display().to_string(), how };
    Ok(differences.into_iter().map(describe).collect())
}

/// Lists the file type and the permissions of everything below `root`.
async fn walk(root: &Path) -> Result<BTreeMap<PathBuf, u32>, Failure> {
    let mut found = BTreeMap::new();
    let mut directories = vec![PathBuf::new()];
    while let Some(below) = directories.pop() {
        let directory = root.join(&below);
        for entry in fs::read_dir(&directory).map_err(at(&directory))? {
            tokio::task::yield_now().await;
            let entry = entry.map_err(at(&directory))?;
            let path = below.join(entry.file_name());
            let meta = entry.metadata().map_err(at(&directory))?;
            found.insert(path.clone(), meta.mode());
            if meta.is_dir() && meta.permissions().mode() & 0o500 == 0o500 {
                directories.push(path);
            }
        }
    }
    Ok(found)
}

/// Whether two files have the same bytes, or two links the same target.
async fn same_content(one: &Path, two: &Path) -> Result<bool, Failure> {
    let meta = fs::symlink_metadata(one).map_err(at(one))?;
    if meta.is_symlink() {
        return Ok(fs::read_link(one).map_err(at(one))? == fs::read_link(two).map_err(at(two))?);
    }
    if !meta.is_file() {
        return Ok(true);
    }
    if meta.len() != fs::metadata(two).map_err(at(two))?.len() {
        return Ok(false);
    }

    let mut first = File::open(one).map_err(at(one))?;
    let mut second = File::open(two).map_err(at(two))?;
    let mut here = Vec::new();
    let mut there = Vec::new();
    loop {
        here.clear();
        there.clear();
        (&mut first).take(PIECE).read_to_end(&mut here).map_err(at(one))?;
        (&mut second).take(PIECE).read_to_end(&mut there).map_err(at(two))?;
        if here != there || here.is_empty() {
            return Ok(here == there);
        }
        tokio::task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use std::{ffi::OsString, future::pending, time::Duration};

    use super::*;

    /// Runs a script in a directory with these links, and returns the outcome.
    async fn played(script: &str, links: &[(&str, &str)]) -> Outcome {
        let directory = tempfile::tempdir().expect("a directory");
        fs::write(directory.path().join("count"), "0\n").expect("a file");
        for (place, leads) in links {
            let leads = leads.replace("HERE", &directory.path().display().to_string());
            symlink(leads, directory.path().join(place)).expect("a link");
        }
        let job = Job { command: ["sh", "-c", script].map(OsString::from).to_vec(), apart: Duration::ZERO };
        let outcome = in_directories(&job, directory.path(), pending()).await.expect("it runs").expect("to its end");
        let count = fs::read_to_string(directory.path().join("count")).expect("a file");
        assert_eq!(count, "0\n", "the original is left alone");
        outcome
    }

    #[tokio::test]
    async fn a_link_into_the_directory_leads_into_the_copy_and_one_out_of_it_is_reported() {
        let links = [("into", "HERE/count"), ("beside", "count"), ("out", "/dev/null"), ("up", "../..")];
        let outcome = played("echo 1 > into; echo 2 > beside; ln -sf \"$PWD/count\" new", &links).await;
        assert_eq!(outcome.differences, [], "both copies have one path");
        assert_eq!(
            outcome.outside.iter().map(String::as_str).collect::<std::collections::BTreeSet<_>>(),
            ["out", "up"].into()
        );
    }

    /// A child of another test could inherit the script while it is open for writing, and Linux then refuses to run it.
    #[tokio::test]
    #[ignore = "quick; alone"]
    async fn neither_the_environment_nor_the_path_of_the_job_leads_to_the_original() {
        let directory = tempfile::tempdir().expect("a directory");
        let script = directory.path().join("job");
        // A shell corrects its own `PWD`, so the script reads the original value from /proc.
        let given = r#"tr '\0' '\n' < /proc/$$/environ | grep -qx "PWD=$PWD""#;
        let text = format!("#!/bin/sh\n{given} && test $(stat -c %a ..) = 700 && echo > \"$(dirname \"$0\")/done\"");
        fs::write(&script, text)
            .and_then(|()| fs::set_permissions(&script, PermissionsExt::from_mode(0o755)))
            .expect("a file");
        fs::create_dir(directory.path().join("below")).expect("a directory");
        let job = Job { command: vec![directory.path().join("below/../job").into()], apart: Duration::ZERO };
        let outcome = in_directories(&job, directory.path(), pending()).await.expect("it runs").expect("to its end");
        assert_eq!((outcome.once.code, directory.path().join("done").exists()), (Some(0), false));
    }

    #[tokio::test]
    #[ignore = "timed"]
    async fn a_jobs_remaining_processes_end_or_are_killed_before_the_comparison() {
        let ends = played("(sleep 0.3; echo late > late) &", &[]).await;
        assert_eq!((ends.differences, ends.once.outlived), (vec![], false));
        let stays = played("sleep 67 & trap '' TERM", &[]).await;
        assert!(stays.once.outlived && stays.twice.iter().all(|one| one.outlived), "{stays:?}");
        assert!(stays.once.well());
    }

    #[tokio::test]
    async fn a_failure_to_run_or_to_copy_is_reported() {
        let job = |program: &OsString| Job { command: vec![program.clone()], apart: Duration::ZERO };
        let directory = tempfile::tempdir().expect("a directory");
        let refused = async |program: &str, of: &Path| {
            in_directories(&job(&program.into()), of, pending()).await.expect_err("it cannot be").to_string()
        };
        assert!(refused("no-such-command", directory.path()).await.contains("no-such-command was not found"));
        let text = directory.path().join("text");
        fs::write(&text, "no program").expect("a file");
        assert!(refused(text.to_str().expect("text"), directory.path()).await.contains("cannot be executed"));
        assert!(refused("true", &text).await.contains("text"));
        assert!(refused("true", &directory.path().join("nothing")).await.contains("nothing"));
        let above = std::env::temp_dir();
        assert!(refused("true", &above).await.contains("TMPDIR"), "a copy in what is copied has no end");
    }

    #[tokio::test]
    async fn a_copy_has_the_permissions_and_the_times_of_its_original_and_no_sockets() {
        let directory = tempfile::tempdir().expect("a directory");
        let socket = std::os::unix::net::UnixListener::bind(directory.path().join("socket")).expect("a socket");
        let old = directory.path().join("old");
        fs::write(&old, "x").expect("a file");
        let long_ago = std::time::UNIX_EPOCH + Duration::from_secs(1_000_000_000);
        File::open(&old).and_then(|file| file.set_times(FileTimes::new().set_modified(long_ago))).expect("its time");
        fs::set_permissions(&old, fs::Permissions::from_mode(0o640)).expect("its mode");
        let script = r#"[ ! -e socket ] && [ "$(stat -c '%Y %a' old)" = "1000000000 640" ]"#;
        let job = Job { command: ["sh", "-c", script].map(OsString::from).to_vec(), apart: Duration::ZERO };
        let outcome = in_directories(&job, directory.path(), pending()).await.expect("it runs").expect("to its end");
        assert!(outcome.once.well() && outcome.differences.is_empty(), "{outcome:?}");
        drop(socket);
    }

    async fn differences(script: &str) -> Vec<(String, Difference)> {
        let outcome = played(script, &[]).await;
        assert!(outcome.once.well());
        outcome.differences.into_iter().map(|one| (one.what, one.how)).collect()
    }

    #[tokio::test]
    async fn work_that_sets_a_state_is_idempotent() {
        assert_eq!(differences("echo 5 > count; mkdir -p done").await, []);
    }

    #[tokio::test]
    async fn work_that_adds_to_a_state_is_not() {
        assert_eq!(differences("echo line >> log").await, [("log".to_owned(), Difference::Content)]);
    }

    #[tokio::test]
    async fn files_that_differ_for_each_run_are_reported() {
        let found = differences("echo x > out.$FENCEPOST_TWICE").await;
        let only = |name: &str, difference| (name.to_owned(), difference);
        assert_eq!(
            found,
            [
                only("out.first", Difference::OnlyTwice),
                only("out.once", Difference::OnlyOnce),
                only("out.second", Difference::OnlyTwice),
            ]
        );
    }
}
