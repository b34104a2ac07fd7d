//! A crontab's command without its versions, so that a line is still the same job after a deployment.
//!
//! A number counts as a version only in the name of a runner, a package or a folder. Elsewhere it tells scripts, hosts
//! or containers apart, as in `ssh db-2`. This guess is closed to new cases: where it is wrong, the line needs a
//! `--name`.

use std::{iter, net::Ipv4Addr};

use super::subject::{file_name, is_runner, is_url, subject, without_version_of_runner, words};

/// The extensions of files whose names usually contain a version.
const PACKAGES: [&str; 4] = ["jar", "phar", "pyz", "war"];

/// The whole command without its versions, and with only the last name of each path.
pub(super) fn unversioned(command: &str) -> String {
    let subject = subject(command);
    let with_previous = words(command).zip(iter::once("").chain(words(command)));
    Vec::from_iter(with_previous.map(|(word, previous)| without_version(word, previous, &subject))).join(" ")
}

fn without_version(word: &str, previous: &str, subject: &str) -> String {
    let name = file_name(word);
    if is_url(word) {
        word.to_owned()
    } else if is_ordinary_file(name) || is_ip_address(name) {
        name.to_owned()
    } else if is_runner(name) {
        without_version_of_runner(name).to_owned()
    } else if is_package(name) || is_folder(word, previous, subject) {
        without_parts(name, |part| is_number(part) || is_hash(part))
    } else {
        without_parts(name, is_hash)
    }
}

fn without_parts(name: &str, is_version: impl Fn(&str) -> bool) -> String {
    name.split(['-', '_', '@']).filter(|part| !is_version(part)).collect()
}

/// Whether `name` is like `job-2.sh`, and unlike `shop-2.jar` or `terraform-1.5`.
fn is_ordinary_file(name: &str) -> bool {
    name.rsplit_once('.')
        .is_some_and(|(_, extension)| extension.starts_with(char::is_alphabetic) && !PACKAGES.contains(&extension))
}

/// Whether `name` is like `10.0.0.5` or `root@10.0.0.5`.
fn is_ip_address(name: &str) -> bool {
    let host = name.rsplit('@').next().unwrap_or(name);
    host.parse::<Ipv4Addr>().is_ok()
}

/// Whether `name` is like `shop-2.jar`, `terraform-1.5` or `prisma@5`, given that it is no ordinary file.
fn is_package(name: &str) -> bool {
    name.contains('.') || name.rsplit_once('@').is_some_and(|(_, tag)| starts_with_digit(tag))
}

/// Every path counts as a folder except the script. That is the last word of the subject, unless this word is the value
/// of an option, as in `uv run --project /srv/r1`.
fn is_folder(word: &str, previous: &str, subject: &str) -> bool {
    let is_value = previous == "-C" || (previous.starts_with("--") && previous != "--");
    let is_script = subject.ends_with(file_name(word)) && !is_value;
    word.contains('/') && !is_script
}

/// Whether `part` is like `1.2`, `v2` or `r41`.
fn is_number(part: &str) -> bool {
    starts_with_digit(part.trim_start_matches(['r', 'v']))
}

/// Whether `part` is like `7d1f` or `b07e2f4`. A short hash must begin with a digit, or `db01` would pass for one.
fn is_hash(part: &str) -> bool {
    let min_length = if starts_with_digit(part) { 4 } else { 7 };
    part.len() >= min_length && part.chars().all(|c| c.is_ascii_hexdigit()) && part.contains(char::is_alphabetic)
}

fn starts_with_digit(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_digit())
}
