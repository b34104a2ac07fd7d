//! The name that a crontab's line gets if it has no `--name`.

use sha2::{Digest, Sha256};

const MAX_PROGRAM_CHARS: usize = 40;
const HASH_BYTES: usize = 4;

/// The name of a job without `--name`: its program, and a hash of the whole command. All releases must agree on it, or
/// two hosts would run one job under two names.
pub(crate) fn default_name(command: &str) -> String {
    name_with_variables(command, [])
}

/// Like [`default_name`], for a line that only these variables tell from another one.
pub(crate) fn name_with_variables<'a>(
    command: &str,
    variables: impl IntoIterator<Item = (&'a String, &'a String)>,
) -> String {
    let mut hash = Sha256::new_with_prefix(command);
    for (name, value) in variables {
        hash.update(format!("\n{name}={value}"));
    }
    let hash = hex::encode(&hash.finalize()[..HASH_BYTES]);
    format!("{:.MAX_PROGRAM_CHARS$}-{hash}", program(command).unwrap_or("job"))
}

/// Whether a job's name has the form of a [`default_name`].
pub(crate) fn looks_like_default_name(name: &str) -> bool {
    name.rsplit_once('-').is_some_and(|(_, hash)| hex::decode(hash).is_ok_and(|hash| hash.len() == HASH_BYTES))
}

/// The file name of the first program after plain variables and `cd`. `None` if the word in that place might be an
/// argument.
fn program(command: &str) -> Option<&str> {
    let is_plain = |word: &str, more: &str| {
        word.chars().all(|c| c.is_ascii_alphanumeric() || "._-+".contains(c) || more.contains(c))
    };
    let words: Vec<_> = command.split_ascii_whitespace().collect();
    let mut words = &words[..];
    loop {
        words = match words {
            ["cd", folder, "&&" | ";", rest @ ..] if is_plain(folder, "/~$") => rest,
            ["cd", folder, rest @ ..] if folder.strip_suffix(';').is_some_and(|folder| is_plain(folder, "/~$")) => rest,
            [variable, rest @ ..] if variable.contains('=') && is_plain(variable, "=/~$:,") => rest,
            [path, ..] => {
                let file = path.rsplit('/').next().filter(|_| is_plain(path, "/~$"));
                return file.filter(|file| file.starts_with(|c: char| c.is_ascii_alphanumeric()) && is_plain(file, ""));
            }
            [] => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_never_changes_and_shows_no_argument() {
        // `printf abc | sha256sum`
        assert_eq!(default_name("abc"), "abc-ba7816bf");
        assert_eq!(["abc-ba7816bf", "abc-ba78", "db-cleanups"].map(looks_like_default_name), [true, false, false]);
        for (command, expected) in [
            ("/usr/bin/pg_dump -p secret | gzip > /mnt/a", Some("pg_dump")),
            ("cd /srv/app && PASSWORD=secret $HOME/bin/report.sh secret", Some("report.sh")),
            ("cd /srv; ./a", Some("a")),
            ("PASSWORD='a secret b' report", None),
            ("PASSWORD=$(cat secret b) report", None),
            (r"PASSWORD=a\ secret report", None),
            (">/secret report", None),
            ("[ -x /a ] && /a", None),
        ] {
            assert_eq!(program(command), expected, "{command}");
        }
    }
}
