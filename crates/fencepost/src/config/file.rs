//! Finds and parses the configuration files. No message quotes a value, since a URL can contain a password.

use std::{
    env,
    fmt::Display,
    io,
    path::{self, Path, PathBuf},
    sync::Once,
};

use fencepost_core::{
    error::{Error, ErrorKind, Operation},
    files, invisible,
    name::Namespace,
    url::StoreUrl,
};
use toml::de::{DeTable, DeValue};

use super::Settings;
use crate::os::{HOME, HOST_FILE};

const MAX_NAME_BYTES: usize = 64;
const NAMESPACE: &str = "namespace";

/// A line of `[stores]`.
pub(super) struct Entry {
    /// A URL, or the name of another entry.
    pub(super) value: String,
    pub(super) path: PathBuf,
    pub(super) line: usize,
}

pub(super) fn is_name(text: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// Where a user can add an entry, for messages.
pub(super) fn places() -> String {
    match (chosen_file(), HOST_FILE, user_file(warn_of_forbidden)) {
        (Some(path), ..) | (None, None, Ok(Some(path))) => path.display().to_string(),
        (None, Some(host), Ok(Some(path))) => format!("{host} or {}", path.display()),
        (None, host, _) => host.unwrap_or("a file that FENCEPOST_CONFIG names").to_owned(),
    }
}

/// The files to read. Later ones take precedence. `on_forbidden` gets each user directory that is skipped.
pub(super) fn present(on_forbidden: fn(&Path)) -> Result<Vec<PathBuf>, Error> {
    // A dangling link, or a directory that this user may not enter, can hide a file. Reading it then fails.
    let may_exist = |path: &PathBuf| match path.symlink_metadata() {
        Ok(_) => true,
        Err(error) => !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory),
    };
    match chosen_file() {
        Some(path) if path.as_os_str().is_empty() => {
            Err(misconfigured("FENCEPOST_CONFIG is empty".into()).advise("set it to a file, or remove it"))
        }
        Some(path) => Ok(vec![path::absolute(&path).unwrap_or(path)]),
        None => {
            Ok(HOST_FILE.map(PathBuf::from).into_iter().chain(user_file(on_forbidden)?).filter(may_exist).collect())
        }
    }
}

fn chosen_file() -> Option<PathBuf> {
    env::var_os("FENCEPOST_CONFIG").map(PathBuf::from)
}

fn user_file(on_forbidden: fn(&Path)) -> Result<Option<PathBuf>, Error> {
    // After `su` or `sudo -E`, the variables name the directories of another user.
    let unless_forbidden = |directory: PathBuf| match directory.join(".").metadata() {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            on_forbidden(&directory);
            None
        }
        _ => Some(directory),
    };
    let directory = match directory_in_env("XDG_CONFIG_HOME")?.and_then(unless_forbidden) {
        Some(directory) => Some(directory),
        // A service often has a home that it cannot enter: that of root, or one behind systemd's `ProtectHome`.
        None => directory_in_env(HOME)?
            .filter(|home| home.join(".").exists())
            .and_then(|home| unless_forbidden(home.join(".config"))),
    };
    Ok(directory.map(|directory| directory.join("fencepost/config.toml")))
}

pub(super) fn warn_of_forbidden(directory: &Path) {
    static WARNING: Once = Once::new();
    WARNING.call_once(|| {
        tracing::warn!(
            "this user cannot enter {}, so Fencepost reads no configuration there; correct XDG_CONFIG_HOME or HOME, \
             or set FENCEPOST_CONFIG",
            directory.display()
        );
    });
}

fn directory_in_env(variable: &str) -> Result<Option<PathBuf>, Error> {
    let path = env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute());
    if let Some(end) = path.as_ref().and_then(|path| invisible::end_of(&path.to_string_lossy())) {
        let message = format!("{variable} {end}, so other processes would use another default store; remove it");
        return Err(Error::new(ErrorKind::InvalidInput, Operation::Parse, message).not_applied());
    }
    Ok(path)
}

pub(super) fn read(path: &Path) -> Result<Settings, Error> {
    parse(path, &content(path, "correct that, or pass both the store's URL and a namespace")?)
}

/// A caller with a URL needs nothing else of the file, so only a file that mentions a namespace must be valid.
pub(super) fn read_namespace(path: &Path) -> Result<Option<Namespace>, Error> {
    let advice = "it may set a namespace, without which this process would use other locks; make it readable, state \
        the namespace (the default is `fencepost`), or set FENCEPOST_CONFIG=/dev/null";
    let bytes = content(path, advice)?;
    // In UTF-16, the letters of the word have zeros between them.
    let mentions_namespace = String::from_utf8_lossy(&bytes).replace('\0', "").contains(NAMESPACE);
    if mentions_namespace { Ok(parse(path, &bytes)?.namespace) } else { Ok(None) }
}

fn content(path: &Path, advice: &'static str) -> Result<Vec<u8>, Error> {
    let unreadable = |cause: &dyn Display| {
        misconfigured(format!("cannot read the configuration file {}: {cause}", path.display())).advise(advice)
    };
    let bytes = files::read_limited(path).map_err(|error| unreadable(&error))?;
    // A full disk or a failed deployment can leave an empty file.
    if bytes.is_empty() && path.is_file() { Err(unreadable(&"it is empty")) } else { Ok(bytes) }
}

fn parse(path: &Path, bytes: &[u8]) -> Result<Settings, Error> {
    let line_ends: Vec<_> = (0..bytes.len()).filter(|&offset| bytes[offset] == b'\n').collect();
    let line_of = |offset: usize| line_ends.partition_point(|&end| end < offset) + 1;
    let broken_at = |offset, why: &str| broken(path, line_of(offset), why);

    let text = str::from_utf8(bytes).map_err(|error| broken_at(error.valid_up_to(), "the file is not in UTF-8"))?;
    let document =
        DeTable::parse(text).map_err(|error| broken_at(error.span().unwrap_or_default().start, error.message()))?;
    let mut settings = Settings::default();
    for (key, value) in document.get_ref() {
        let wrong = |why: &str| broken_at(key.span().start, why);
        match (&**key.get_ref(), value.get_ref()) {
            (NAMESPACE, DeValue::String(namespace)) => {
                settings.namespace = Some(Namespace::new(namespace).map_err(|error| wrong(&error.to_string()))?);
            }
            (NAMESPACE, _) => return Err(wrong("the namespace is a string; write `namespace = \"shop\"`")),
            ("stores", DeValue::Table(stores)) => {
                for (name, value) in stores {
                    let line = line_of(name.span().start);
                    let name = name.get_ref();
                    let value = checked(name, value.get_ref().as_str()).map_err(|why| broken(path, line, why))?;
                    settings.stores.insert(name.to_string(), Entry { value, path: path.to_owned(), line });
                }
            }
            _ => {
                return Err(wrong(
                    "unknown setting; write `[stores]`, and below it lines such as `default = \"redis://10.0.0.5\"`",
                ));
            }
        }
    }
    // A line at the end of the file belongs to `[stores]`, where it would pass for a store that nobody uses.
    match settings.stores.get(NAMESPACE) {
        Some(entry) if is_name(&entry.value) && !settings.stores.contains_key(&entry.value) => {
            Err(broken(path, entry.line, "`namespace` must stand above `[stores]`"))
        }
        _ => Ok(settings),
    }
}

fn checked(name: &str, value: Option<&str>) -> Result<String, String> {
    if !is_name(name) {
        return Err(format!("the name of a store has up to {MAX_NAME_BYTES} letters, digits, `-` and `_`"));
    }
    let value = value.ok_or_else(|| format!("a store is a string; write `{name} = \"URL\"` below `[stores]`"))?;
    if !is_name(value) {
        StoreUrl::parse(value).map_err(|error| error.to_string())?;
    }
    Ok(value.to_owned())
}

pub(super) fn broken(path: &Path, line: usize, why: impl Display) -> Error {
    misconfigured(format!("the configuration file is broken: {}, line {line}: {why}", path.display()))
}

pub(super) fn misconfigured(message: String) -> Error {
    Error::new(ErrorKind::Misconfigured, Operation::Parse, message).not_applied()
}
