//! What a crontab's command runs. Commands are edits of each other if they have the same subject.
//!
//! The first word is not enough, since `sh cleanup` and `sh invoices` are different jobs. Further arguments are too
//! much, since `sh cleanup --days 30` and `sh cleanup --days 60` are the same one. This guess is closed to new
//! cases: where it is wrong, the line needs a `--name`.

/// Programs whose next operand is a script or another program.
const RUNNERS: &str = "ash bash bun chronic command dash env exec ionice java ksh lua make nice node nodejs nohup \
    npx perl php pypy pwsh python Rscript ruby runuser setsid sh sleep sudo time timeout ts-node tsx uvx zsh \
    [ [[ if test";
/// Programs with a subcommand, a lock file, a host or a setting before that operand.
const RUNNERS_AFTER_A_WORD: &str =
    "bundle cargo chroot composer deno flock go npm pipenv pnpm poetry set source ssh su uv yarn .";
/// Programs with a subcommand and a container before it.
const RUNNERS_AFTER_TWO_WORDS: &str = "compose docker docker-compose kubectl podman";
/// Runners whose options usually take a value, such as the user in `sudo -u www`, which is not yet the operand.
const WITH_VALUED_OPTIONS: &str =
    "compose docker docker-compose ionice java kubectl make podman runuser ssh sudo timeout";
/// Options of `docker run` and `docker exec` that take no value, and those whose value only sets up the container.
const CONTAINER_FLAGS: &str = "--detach --init --no-deps --privileged --read-only --rm -T -d -i -it -t -ti";
const CONTAINER_SETTINGS: &str = "--cpus --env --env-file --log-driver --memory --mount --name --net --network --pull \
    --user --volume --workdir -e -m -p -u -v -w";

/// The first program, and the operands that say what it runs or fetches. Stored records contain the hash of this, so
/// the result must not change.
pub(super) fn subject(command: &str) -> String {
    let mut words = words(command);
    let mut subject = Vec::new();
    let mut wanted: usize = 1;
    let mut previous = "";
    while let Some(word) = words.next() {
        let file = file_name(word);
        let option = std::mem::replace(&mut previous, word);
        let is_value = takes_value(&subject, option);
        // Values that somebody tunes: options, variables, redirections, and numbers such as `10m`.
        let is_number = word.strip_suffix(['s', 'm', 'h', 'd']).unwrap_or(word).parse::<f64>().is_ok();
        if word.starts_with('-') || word.contains(['=', '<', '>']) || is_number || takes_setting(&subject, option) {
            continue;
        }

        match file {
            // After an unknown option's value, another runner can follow.
            _ if wanted == 0 && !is_runner(file) => break,
            "cd" => _ = words.next(),
            "curl" | "wget" => {
                subject.push(file);
                subject.extend(words.filter(|word| is_url(word)));
                break;
            }
            _ => {
                subject.push(without_tag(&subject, file));
                wanted = wanted.saturating_sub(usize::from(!is_value)).max(operands(file));
                if subject.len() == 1 && wanted == 0 {
                    break;
                }
            }
        }
    }
    Vec::from_iter(subject.into_iter().map(without_version_of_jar)).join(" ")
}

pub(super) fn words(command: &str) -> impl Iterator<Item = &str> {
    command.split(|c: char| c.is_whitespace() || ";&|(){}'\"`".contains(c)).filter(|word| !word.is_empty())
}

pub(super) fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

pub(super) fn is_url(word: &str) -> bool {
    word.contains("://") || word.starts_with("localhost")
}

/// Leaves out the tag of a container image, which changes with each deployment.
fn without_tag<'a>(subject: &[&str], file: &'a str) -> &'a str {
    match (last_runner(subject), file.split_once([':', '@'])) {
        (Some("docker" | "podman"), Some((image, tag))) if awaits_container(subject) || is_version(tag) => image,
        _ => file,
    }
}

/// Turns `python3.12` into `python`.
pub(super) fn without_version_of_runner(program: &str) -> &str {
    program.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.')
}

fn without_version_of_jar(file: &str) -> String {
    let Some(jar) = file.strip_suffix(".jar") else { return file.to_owned() };
    let parts = jar.split('-').enumerate().filter(|&(place, part)| place == 0 || !is_version(part));
    Vec::from_iter(parts.map(|(_, part)| part)).join("-")
}

/// Whether `text` is like `1.2`, `v2` or a commit's hash, and unlike the tasks in `db:migrate` or `sync:s3`.
fn is_version(text: &str) -> bool {
    let is_digit = |c: char| c.is_ascii_digit();
    text == "SNAPSHOT" || text.trim_start_matches('v').starts_with(is_digit) || text.matches(is_digit).count() > 1
}

/// Whether `subject` has come as far as `docker run` or `docker exec`, so that an image or a container is next.
fn awaits_container(subject: &[&str]) -> bool {
    let [before @ .., "run" | "exec"] = subject else { return false };
    last_runner(before).is_some_and(|runner| lists(RUNNERS_AFTER_TWO_WORDS, runner))
}

/// Whether the word after `option` is a setting, as in `python -W ignore` or `bash -euo pipefail`.
fn takes_setting(subject: &[&str], option: &str) -> bool {
    match subject.last() {
        _ if awaits_container(subject) => lists(CONTAINER_SETTINGS, option),
        Some(&("sh" | "bash")) => option.starts_with('-') && option.ends_with('o'),
        Some(program) => program.starts_with("python") && ["-W", "-X"].contains(&option),
        None => false,
    }
}

/// Whether `word` is an option of the last runner in `subject`, and the next word is its value.
fn takes_value(subject: &[&str], word: &str) -> bool {
    let is_option = word.starts_with('-') && !word.contains('=') && !["--", "-jar"].contains(&word);
    if awaits_container(subject) {
        return is_option && !lists(CONTAINER_FLAGS, word);
    }
    is_option && last_runner(subject).is_some_and(|runner| lists(WITH_VALUED_OPTIONS, runner))
}

fn last_runner<'a>(subject: &[&'a str]) -> Option<&'a str> {
    subject.iter().copied().rfind(|word| is_runner(word))
}

pub(super) fn is_runner(program: &str) -> bool {
    operands(program) > 0
}

/// How many of the operands of `program` belong to the subject.
fn operands(program: &str) -> usize {
    let is_listed = |list: &&str| lists(list, program) || lists(list, without_version_of_runner(program));
    [RUNNERS, RUNNERS_AFTER_A_WORD, RUNNERS_AFTER_TWO_WORDS].iter().rposition(is_listed).map_or(0, |place| place + 1)
}

fn lists(list: &str, word: &str) -> bool {
    list.split(' ').any(|known| known == word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_subject_is_the_script_behind_interpreters_and_wrappers() {
        for (command, expected) in [
            ("/opt/backup.sh --all sh | sh", "backup.sh"),
            ("cd /srv && DEBUG=1 /bin/sh -e /srv/cleanup old >/tmp/log 2>&1", "sh cleanup"),
            ("sh cleanup && curl https://monitor.example/ping", "sh cleanup"),
            ("nice -n 10 timeout 10m python3.12 -m shop.mails --days 30", "nice timeout python3.12 shop.mails"),
            ("flock -n /run/shop.lock ./sync all", "flock shop.lock sync"),
            ("sudo -u www php artisan mails", "sudo www php artisan"),
            ("sudo -u www /opt/invoices.sh all", "sudo www invoices.sh"),
            ("timeout -s KILL 10m ./sync all", "timeout KILL sync"),
            ("java -cp shop.jar shop.Mails all", "java shop shop.Mails"),
            ("java -jar mails.jar all", "java mails"),
            ("java -jar shop-mails-1.2-SNAPSHOT.jar", "java shop-mails"),
            ("docker run --rm=true registry.example:5000/shop:1.2 db:migrate", "docker run shop db:migrate"),
            ("docker exec app npm run sync:s3", "docker exec app npm run sync:s3"),
            ("docker run shop:v2 sync:s3", "docker run shop sync:s3"),
            ("docker run shop:main-3fa9c1d sync:b2", "docker run shop sync:b2"),
            ("java -jar shop-1.2-mails.jar", "java shop-mails"),
            ("docker run --rm shop:latest cleanup old", "docker run shop cleanup"),
            ("docker run -v /a:/b --memory 1g -e TOKEN --rm shop:blue cleanup", "docker run shop cleanup"),
            ("docker run --shm-size 1g shop:1.2 cleanup", "docker run 1g shop cleanup"),
            ("docker compose -p shop exec -T -u www app report pdf", "docker compose shop exec app report"),
            ("kubectl exec -n shop web -- report pdf", "kubectl exec shop web report"),
            ("podman run shop@sha256:ab12 report", "podman run shop report"),
            ("python3 -W ignore mails.py all", "python3 mails.py"),
            ("bash -euo pipefail report.sh", "bash report.sh"),
            ("sh 01.sh", "sh 01.sh"),
            ("docker compose exec app php cron.php daily", "docker compose exec app php cron.php"),
            ("bash -c 'cd /srv; ./report.sh pdf'", "bash report.sh"),
            (
                "curl -m 10 -H 'Token: a' https://shop.example/cron?task=mails",
                "curl https://shop.example/cron?task=mails",
            ),
            (". /etc/profile; ./report.sh pdf", ". profile report.sh"),
            ("(cd /srv && ./report.sh pdf)", "report.sh"),
            ("[ -x /opt/report ] && /opt/report pdf", "[ report"),
        ] {
            assert_eq!(subject(command), expected, "{command}");
        }
    }
}
