//! The [profiles of the AWS command](https://docs.aws.amazon.com/cli/latest/userguide/cli-configure-files.html).
//!
//! # Design
//!
//! **A profile counts only if it gives the login.** Rejected: its region and endpoint beside other keys, as in the AWS
//! command. An upgrade would move such a client's locks to another server.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use fencepost_core::{
    error::Error,
    files::read_text,
    secret::Secret,
    url::settings::{invalid, lasting_path},
};

use crate::{
    credentials::{Login, Process},
    service::Environment,
};

/// The fields of logins that only the AWS command can do. They come before any keys in the same profile.
const UNSUPPORTED: [&str; 4] = ["role_arn", "sso_account_id", "sso_role_name", "login_session"];
/// Longer than any outer key that Fencepost looks up.
const MAX_OUTER_CHARS: usize = 16;

/// The name of a profile, and the files to search for it.
#[derive(Clone)]
pub(crate) struct Place {
    name: String,
    credentials: PathBuf,
    config: Option<PathBuf>,
}

/// The settings of a profile. It has no `Debug`, which could show the keys.
pub(crate) struct Profile {
    pub(crate) login: Login,
    pub(crate) secret: Option<Secret>,
    pub(crate) region: Option<String>,
    pub(crate) endpoint: Option<String>,
}

/// The values of a file by section and key. A nested key is `outer.inner`.
#[derive(Default)]
struct Ini(BTreeMap<String, BTreeMap<String, String>>);

/// A key above the line that is being parsed.
struct KeyAbove {
    name: String,
    indentation: usize,
}

/// A profile's sections in the credentials file and in the config file.
struct Sections<'a> {
    name: &'a str,
    credentials: Ini,
    config: Ini,
}

/// The profile that the environment names.
pub(crate) fn named(env: Environment) -> Option<String> {
    env("AWS_PROFILE").or(env("AWS_DEFAULT_PROFILE"))
}

/// Whether a text begins with a section, as the files of the AWS command do.
pub(crate) fn has_sections(text: &str) -> bool {
    let first = lines(text).map(str::trim).find(|line| !is_comment(line));
    first.is_some_and(|line| line.starts_with('['))
}

impl Place {
    /// The profile in the usual files. `None` if there is no home, and no variable names a file.
    pub(crate) fn usual(name: String, env: Environment) -> Option<Self> {
        let home = env("HOME").or(env("USERPROFILE")).map(PathBuf::from);
        let file = |named: Option<String>, usual: &str| match named {
            Some(named) if !named.starts_with("~/") => std::path::absolute(named).ok(),
            named => Some(home.as_ref()?.join(named.as_ref().map_or(usual, |named| &named[2..]))),
        };
        let config = file(env("AWS_CONFIG_FILE"), ".aws/config");
        let credentials = file(env("AWS_SHARED_CREDENTIALS_FILE"), ".aws/credentials");
        (credentials.is_some() || config.is_some()).then(|| Self {
            name,
            credentials: credentials.unwrap_or_default(),
            config,
        })
    }

    /// Reads the profile. `None` if it has no login.
    pub(crate) fn read(self) -> Result<Option<Profile>, Error> {
        let credentials = text_of(&self.credentials)?;
        self.interpret(&credentials)
    }

    /// Reads the profile from the text of a single file. That file may be a pipe, which cannot be read twice.
    pub(crate) fn read_single(name: String, path: &str, text: &str) -> Result<Option<Profile>, Error> {
        Self { name, credentials: lasting_path(path.as_ref()).unwrap_or_default(), config: None }.interpret(text)
    }

    fn interpret(self, credentials: &str) -> Result<Option<Profile>, Error> {
        let sections = self.sections(credentials)?;
        let name = &self.name;
        if let Some(field) = UNSUPPORTED.into_iter().find(|field| sections.get(field).is_some()) {
            return Err(invalid(format!("Fencepost cannot log in with `{field}`, which the AWS profile {name:?} has"))
                .advise(format!(
                    "use another profile with this line: credential_process = aws configure export-credentials \
                     --profile {name} --format process"
                )));
        }
        let region = sections.get("region").map(str::to_owned);
        let endpoint = sections.endpoint().map(str::to_owned);
        let (login, secret) = match (sections.keys()?, sections.get("credential_process")) {
            (Some(keys), _) => (Login::Given, Some(Secret::reread(keys, move || self.keys_again()))),
            (None, Some(line)) => (Login::Process(words(line)?), None),
            (None, None) => return Ok(None),
        };
        Ok(Some(Profile { login, secret, region, endpoint }))
    }

    fn keys_again(&self) -> Result<String, Error> {
        let keys = self.sections(&text_of(&self.credentials)?)?.keys()?;
        keys.ok_or_else(|| invalid(format!("the AWS profile {:?} has no keys any more", self.name)))
    }

    fn sections(&self, credentials: &str) -> Result<Sections<'_>, Error> {
        let config = self.config.as_deref().map(|path| Ini::parse(&text_of(path)?, "config")).transpose()?;
        Ok(Sections {
            name: &self.name,
            credentials: Ini::parse(credentials, "credentials")?,
            config: config.unwrap_or_default(),
        })
    }
}

impl Sections<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.in_credentials(key).or_else(|| self.in_config(key))
    }

    fn in_credentials(&self, key: &str) -> Option<&str> {
        self.credentials.get(self.name, key)
    }

    fn in_config(&self, key: &str) -> Option<&str> {
        let bare = || self.config.get("default", key).filter(|_| self.name == "default");
        self.config.get(&format!("profile {}", self.name), key).or_else(bare)
    }

    fn endpoint(&self) -> Option<&str> {
        let services = self.get("services").map(|name| format!("services {name}"));
        services.and_then(|section| self.config.get(&section, "s3.endpoint_url")).or_else(|| self.get("endpoint_url"))
    }

    /// Returns the keys, with one part on each line. The keys of the credentials file come first, then a process, then
    /// the keys of the config.
    fn keys(&self) -> Result<Option<String>, Error> {
        let get = match (self.in_credentials("aws_access_key_id"), self.get("credential_process")) {
            (Some(_), _) => Self::in_credentials,
            (None, None) => Self::in_config,
            (None, Some(_)) => return Ok(None),
        };
        let Some(id) = get(self, "aws_access_key_id") else { return Ok(None) };
        let key = get(self, "aws_secret_access_key")
            .ok_or_else(|| invalid(format!("the AWS profile {:?} lacks `aws_secret_access_key`", self.name)))?;
        let token = get(self, "aws_session_token").or_else(|| get(self, "aws_security_token")).unwrap_or_default();
        Ok(Some(format!("{id}\n{key}\n{token}")))
    }
}

impl Ini {
    /// Parses a file in which an indented line can belong to a key above it, in one of two ways:
    ///
    /// ```text
    /// [section]
    /// s3 =                           a key without a value is an outer key,
    ///   endpoint_url = http://host   so this one is stored as `s3.endpoint_url`
    /// credential_process = login     a key with a value can be continued,
    ///   --role=x                     so its value becomes `login --role=x`
    /// ```
    fn parse(text: &str, file: &str) -> Result<Self, Error> {
        let mut ini = Self::default();
        let mut section = None;
        let mut outer: Option<KeyAbove> = None;
        let mut continuable: Option<KeyAbove> = None;

        for (number, line) in (1..).zip(lines(text)) {
            let indentation = line.len() - line.trim_start().len();
            let line = line.trim();
            if is_comment(line) {
                continue;
            }

            outer.take_if(|key| key.ends_at(indentation));
            continuable.take_if(|key| key.ends_at(indentation));
            if let Some(name) = section_name(line) {
                section = Some(ini.0.entry(name).or_default());
                continuable = None;
                continue;
            }

            let wrong =
                || invalid(format!("line {number} of the AWS {file} file is no `key = value` below a `[section]`"));
            let values = section.as_mut().ok_or_else(wrong)?;
            let pair = line.split_once(['=', ':']).map(|(key, value)| (key.trim(), value.trim()));
            let has_own_key = pair.is_some_and(|(key, _)| is_key(key));
            if !has_own_key && let Some(continued) = &continuable {
                // Joins with a space, because `Sections::keys` uses line breaks to separate the parts of a login.
                values.entry(continued.name.clone()).and_modify(|value: &mut String| value.extend([" ", line]));
                continue;
            }

            let (key, value) = pair.ok_or_else(wrong)?;
            let key = key.to_ascii_lowercase();
            let name = outer.as_ref().map(|outer| outer.nested_name(&key)).unwrap_or(key);
            if value.is_empty() {
                outer = outer.or(Some(KeyAbove { name, indentation }));
                continuable = None;
            } else {
                values.insert(name.clone(), value.to_owned());
                continuable = Some(KeyAbove { name, indentation });
            }
        }

        Ok(ini)
    }

    fn get(&self, section: &str, key: &str) -> Option<&str> {
        self.0.get(section)?.get(key).map(String::as_str)
    }
}

impl KeyAbove {
    /// Whether a line with this indentation no longer belongs to the key.
    fn ends_at(&self, indentation: usize) -> bool {
        indentation <= self.indentation
    }

    /// Returns `outer.inner`. It shortens a long outer key, which would otherwise be copied for each line below it.
    fn nested_name(&self, inner: &str) -> String {
        let outer = &self.name;
        format!("{outer:.MAX_OUTER_CHARS$}.{inner}")
    }
}

/// The name in a section's header, without quotes or extra spaces: `[profile  "a"]` gives `profile a`.
fn section_name(line: &str) -> Option<String> {
    let (name, _) = line.strip_prefix('[')?.split_once(']')?;
    Some(name.replace(['"', '\''], "").split_whitespace().collect::<Vec<_>>().join(" "))
}

/// A line can end with LF, CRLF or CR.
fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().flat_map(|line| line.split('\r'))
}

fn is_comment(line: &str) -> bool {
    line.is_empty() || line.starts_with(['#', ';'])
}

/// An option of a command, such as `--role=x`, is none.
fn is_key(text: &str) -> bool {
    !text.starts_with('-') && !text.contains(char::is_whitespace)
}

/// A missing file is empty.
fn text_of(path: &Path) -> Result<String, Error> {
    match read_text(path) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Ok(String::new())
        }
        text => text.map_err(|error| invalid(format!("cannot read {}: {error}", path.display()))),
    }
}

/// Splits a command as a shell does. On Windows, a backslash belongs to a path.
fn words(line: &str) -> Result<Process, Error> {
    let line = if std::path::is_separator('\\') { line.replace('\\', r"\\") } else { line.to_owned() };
    let mut words = shlex::split(&line).unwrap_or_default().into_iter();
    let program = words.next().ok_or_else(|| invalid("`credential_process` has an open quote, or no command"))?;
    Ok(Process { program, arguments: words.collect() })
}

#[cfg(test)]
mod tests;
