//! Parses store URLs, and prints them without their passwords.
//!
//! The parser splits the text at its separators, so an unencoded `/` or `?` in a password, or a wrong separator before
//! an option, can move a secret into a part that messages show. The functions at the end of this file recognise such
//! mistakes. A clear one is refused, while a URL that may be right is accepted, but its doubtful parts are never shown.

pub mod dialect;
pub mod settings;
mod spellings;

use std::{collections::BTreeMap, fmt, time::Duration};

use percent_encoding::percent_decode_str;

use crate::{
    error::{Error, ErrorKind, Operation},
    invisible,
    secret::Secret,
};

/// A store's URL in parts: `scheme://user:password@host:port,host:port/path?option=value`.
///
/// Unlike general URLs, it can name several hosts. User, password, path and options are percent-decoded. Control
/// characters, and invisible characters at the end of the URL or a part of it, must be percent-encoded. `Debug` and
/// `Display` show the scheme, hosts and path, and no secret.
#[derive(Clone, PartialEq, Eq)]
pub struct StoreUrl {
    scheme: String,
    login: Login,
    hosts: Vec<String>,
    /// One for each host, where hosts have logins of their own.
    logins: Vec<Login>,
    empty_hosts: usize,
    path: String,
    options: BTreeMap<String, String>,
    supplied_password: Option<Secret>,
    /// The text after the last `@`, if the hosts and the path may be pieces of a password with a `/` or `?`.
    after_unclear_login: Option<String>,
    /// The option of another client that has asked for a check of the server's certificate.
    pub(crate) check_demanded_by: Option<String>,
}

/// A user and a password.
#[derive(Clone, Default, PartialEq, Eq)]
struct Login {
    user: Option<String>,
    password: Option<String>,
}

/// The part of a URL between `//` and the path.
struct Authority {
    /// The login that all hosts share, which is empty if theirs differ.
    login: Login,
    hosts: Vec<String>,
    /// One for each host if several hosts are written with a login, and otherwise none.
    logins: Vec<Login>,
}

/// The scheme of a URL whose secrets were removed. No store accepts it.
const WITHHELD: &str = "withheld";

/// An option holds a secret if its name contains one of these words. A store must name a new such option accordingly.
const SECRET: [&str; 5] = ["pass", "secret", "token", "auth", "credential"];

/// The advice for a secret behind a wrong separator.
const SEPARATE_OPTIONS: &str = "write `?` only before the first option, and `&` before the others";

impl StoreUrl {
    /// Parses a URL. The schemes of other clients become Fencepost's own: `postgresql+psycopg:` is `postgresql:`.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`], with a message that does not repeat the URL, since it may hold a
    /// password; [`ErrorKind::Misconfigured`] for a URL whose secret [`passed_on`](StoreUrl::passed_on) has removed.
    pub fn parse(text: &str) -> Result<Self, Error> {
        spellings::normalise(Self::parse_verbatim(&spellings::unwrap(text))?)
    }

    /// Parses a URL and keeps its scheme, for a store from another crate.
    ///
    /// # Errors
    /// As for [`parse`](StoreUrl::parse).
    pub fn parse_verbatim(text: &str) -> Result<Self, Error> {
        check_visible_end("store URL", text)?;
        if let Some(c) = text.chars().find(|c| c.is_control()) {
            return Err(invisible_character(format!(
                "the store URL contains the control character {}",
                c.escape_unicode()
            )));
        }

        if text.split(':').next().is_some_and(|start| start.contains('=')) {
            return Err(invalid(
                "the store is given as a list of settings, as .NET and libpq have them, and not as a URL",
            )
            .advise("write it as in `postgres://USER@HOST/DATABASE`, `mysql://USER@HOST/DATABASE` or `redis://HOST`"));
        }
        let (scheme, rest) = text
            .split_once(':')
            .ok_or_else(|| invalid("the store URL has no scheme; write it as in `file:/var/lock/app`"))?;
        if scheme == WITHHELD {
            return Err(withheld(rest));
        }
        if scheme.is_empty() || !scheme.bytes().all(|b| b.is_ascii_alphanumeric() || b"+-_".contains(&b)) {
            return Err(invalid("the store URL does not begin with a scheme; write it as in `redis://127.0.0.1:6379`"));
        }

        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        if let Some(option) = misplaced_option(rest) {
            let message = format!("the option `{option}` of the store URL would be a part of its host or path");
            return Err(invalid(message).advise("write `?` before the first option, and `&` before the others"));
        }

        let (authority, path) = match rest.strip_prefix("//") {
            Some(rest) => rest.find('/').map_or((rest, ""), |slash| rest.split_at(slash)),
            None => ("", rest),
        };
        if is_half_a_login(authority) && text.contains('@') {
            return Err(invalid(
                "the password in the store URL seems to contain `/` or `?`; write them as `%2F` and `%3F`",
            ));
        }

        let Authority { login, hosts, logins } = parse_authority(authority)?;
        // A single login can contain commas, which must not count as empty hosts.
        let list = if logins.is_empty() { authority.rsplit('@').next().unwrap_or_default() } else { authority };
        let empty_hosts = list.split(',').filter(|host| host.is_empty()).count();

        Ok(Self {
            scheme: scheme.to_ascii_lowercase(),
            login,
            hosts,
            logins,
            empty_hosts,
            path: decoded("URL's path", path)?,
            options: options(query)?,
            supplied_password: None,
            after_unclear_login: after_unclear_login(scheme, authority, path, query),
            check_demanded_by: None,
        })
    }

    /// Sets the password, or the token of Deno KV. It takes the place of one in the URL.
    #[must_use]
    pub fn with_password(self, password: impl Into<Secret>) -> Self {
        Self { supplied_password: Some(password.into()), ..self }
    }

    /// Removes and returns what [`with_password`](StoreUrl::with_password) has set.
    pub fn take_supplied_password(&mut self) -> Option<Secret> {
        self.supplied_password.take()
    }

    /// Makes an error from opening this URL safe to show. Errors name hosts and databases, and in
    /// `mysql://bob:p@ss/word@host/db` both are pieces of the password.
    pub fn redact(&self, error: Error) -> Error {
        let advice = if self.after_unclear_login.is_some() {
            "in a password, write `@` as %40, `/` as %2F and `?` as %3F; in a path, write `@` as %40"
        } else if self.has_secret_inside_an_option() {
            SEPARATE_OPTIONS
        } else {
            return error;
        };
        let message = format!("cannot open {self}; the reason is hidden, since it may show a part of the password");
        Error::new(error.kind(), error.operation(), message).with_applied(error.applied()).advise(advice)
    }

    /// The form of the URL `text` that another program may receive, for instance in its environment. A URL without a
    /// secret stays whole. Otherwise the result is a text that every store refuses with the reason. So the other
    /// program uses the same store or none.
    pub fn passed_on(text: &str) -> String {
        match Self::parse(text) {
            Ok(url) if !url.holds_secret() => text.to_owned(),
            Ok(url) => format!("{WITHHELD}:{url}"),
            // A URL that cannot be parsed may contain a secret anywhere.
            Err(_) => format!("{WITHHELD}:"),
        }
    }

    /// Whether a secret stands in the URL itself, and not in a file that it names.
    fn holds_secret(&self) -> bool {
        let in_a_login = self.login.password.is_some() || self.logins.iter().any(|login| login.password.is_some());
        // As for `redis-cli`, a single word before the `@` is the password.
        let in_place_of_user = spellings::is_redis(&self.scheme)
            && self.user().is_some_and(|user| user != "default")
            && self.option("password_file").is_none();
        // An option can name another store. If that URL cannot be parsed, it may contain a secret anywhere.
        let in_url = |option: &str, value: &str| match Self::parse(value) {
            Ok(url) => url.holds_secret(),
            Err(_) => matches!(option, "moving_from" | "moving_to"),
        };
        let in_an_option = self.options.iter().any(|(option, value)| is_secret(option) || in_url(option, value));
        in_a_login || in_place_of_user || in_an_option || self.has_secret_inside_an_option()
    }

    fn has_secret_inside_an_option(&self) -> bool {
        self.options.iter().any(|(option, value)| !is_secret(option) && has_secret_inside(value))
    }

    /// The scheme, in lower case.
    pub fn scheme(&self) -> &str {
        &self.scheme
    }

    /// The user's name.
    pub fn user(&self) -> Option<&str> {
        self.login.user.as_deref()
    }

    /// The password. Keep it out of every message.
    pub fn password(&self) -> Option<&str> {
        self.login.password.as_deref()
    }

    /// `host` or `host:port`, as written, in the order given.
    pub fn hosts(&self) -> &[String] {
        &self.hosts
    }

    /// How many places in the list of hosts are empty, as where a variable was not set. [`hosts`](Self::hosts) leaves
    /// them out.
    pub fn empty_hosts(&self) -> usize {
        self.empty_hosts
    }

    /// User and password of the host at `place`: its own, as in `scheme://a:b@h1,c:d@h2`, or else the login before all
    /// hosts.
    pub fn login_of(&self, place: usize) -> (Option<&str>, Option<&str>) {
        let login = self.logins.get(place).unwrap_or(&self.login);
        (login.user.as_deref(), login.password.as_deref())
    }

    /// The path, with its leading slash if it has one.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// The value of an option, which stays in the URL.
    pub fn option(&self, option: &str) -> Option<&str> {
        self.options.get(option).map(String::as_str)
    }

    /// Removes an option and returns its value. [`finish`](StoreUrl::finish) refuses the options that are left.
    pub fn take(&mut self, option: &str) -> Option<String> {
        self.options.remove(option)
    }

    /// Removes an option with a time span, such as `2s` or `150ms`, and returns it.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] when its value is not a time span.
    pub fn take_span(&mut self, option: &str) -> Result<Option<Duration>, Error> {
        self.take(option)
            .map(|value| {
                parse_span(&value).ok_or_else(|| {
                    invalid(format!("the URL option `{option}` must be a time span such as 2s or 150ms"))
                })
            })
            .transpose()
    }

    /// Removes an option that is `yes` or `no`, and returns it.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] when its value is something else.
    pub fn take_switch(&mut self, option: &str) -> Result<Option<bool>, Error> {
        match self.take(option).as_deref() {
            None => Ok(None),
            Some("yes" | "true" | "1") => Ok(Some(true)),
            // As from a variable that is not set.
            Some("") => {
                tracing::warn!("the URL option `{option}` has no value, which means yes; write yes or no");
                Ok(Some(true))
            }
            Some("no" | "false" | "0") => Ok(Some(false)),
            Some(_) => Err(invalid(format!("the URL option `{option}` must be yes or no"))),
        }
    }

    /// Refuses the options that are left, since the store does not know them. The message names those that it knows,
    /// from `known`.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] when an option is left.
    pub fn finish(self, known: &str) -> Result<(), Error> {
        match self.options.into_iter().next() {
            // It may be the rest of a secret, so the message leaves it out.
            Some((option, value))
                if value.bytes().all(|b| b == b'=') || option.contains('@') || value.contains('@') =>
            {
                Err(invalid("the URL has an unknown option, or a `?` or `&` in a secret")
                    .advise(format!("write `?` as %3F and `&` as %26, and use only these options: {known}")))
            }
            Some((option, _)) => {
                let message = format!("`{}:` URLs have no option `{option}`", self.scheme);
                Err(invalid(message).advise(format!("use only these options: {known}")))
            }
            None => Ok(()),
        }
    }
}

/// Reads a time span: a number with an optional fraction and one of `ms`, `s`, `m`, `h`, `d`. Several may follow each
/// other, as in `1m30s`. `0` needs no unit.
pub fn parse_span(text: &str) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }

    let mut rest = text;
    let mut total = Duration::ZERO;
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let number: f64 = rest[..digits].parse().ok()?;
        rest = &rest[digits..];

        let letters = rest.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(rest.len());
        let seconds = match &rest[..letters] {
            "ms" => 0.001,
            "s" => 1.0,
            "m" | "min" => 60.0,
            "h" => 3600.0,
            "d" => 86400.0,
            _ => return None,
        };
        rest = &rest[letters..];
        total = total.checked_add(Duration::try_from_secs_f64(number * seconds).ok()?)?;
    }

    (!text.is_empty()).then_some(total)
}

fn parse_authority(authority: &str) -> Result<Authority, Error> {
    let parts: Vec<&str> = authority.split(',').filter(|part| !part.is_empty()).collect();
    parts.iter().try_for_each(|part| check_visible_end("URL's host", part.rsplit('@').next().unwrap_or_default()))?;
    if parts.iter().filter(|part| part.contains('@')).count() > 1 {
        let split = parts.iter().map(|part| part.rsplit_once('@').unwrap_or(("", part)));
        let hosts = split.clone().map(|(_, host)| host.to_owned()).collect();
        let logins = split.map(|(credentials, _)| login(credentials)).collect::<Result<Vec<_>, _>>()?;
        // Most stores have one login for all hosts.
        let common = logins.first().filter(|first| logins.iter().all(|login| login == *first)).cloned();
        return Ok(Authority { login: common.unwrap_or_default(), hosts, logins });
    }
    let (credentials, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
    let hosts = hosts.split(',').filter(|host| !host.is_empty()).map(str::to_owned).collect();
    Ok(Authority { login: login(credentials)?, hosts, logins: Vec::new() })
}

fn login(credentials: &str) -> Result<Login, Error> {
    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
    Ok(Login {
        user: non_empty(decoded("URL's user", user)?),
        password: non_empty(decoded("URL's password", password)?),
    })
}

fn options(query: &str) -> Result<BTreeMap<String, String>, Error> {
    let mut options = BTreeMap::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        let key = decoded("name of an option of the URL", key)?;
        let value = decoded(&format!("URL's option `{key}`"), value)?;
        if options.insert(key.clone(), value).is_some() {
            return Err(invalid(format!("the URL gives the option `{key}` twice")));
        }
    }
    Ok(options)
}

fn decoded(what: &str, text: &str) -> Result<String, Error> {
    check_visible_end(what, text)?;
    let decoded = percent_decode_str(text).decode_utf8();
    decoded.map(|text| text.into_owned()).map_err(|_| invalid("the URL is not valid UTF-8 after percent-decoding"))
}

/// Refuses a part that ends with an invisible character, since it would name another store, host or login.
fn check_visible_end(what: &str, text: &str) -> Result<(), Error> {
    invisible::end_of(text).map_or(Ok(()), |end| Err(invisible_character(format!("the {what} {end}"))))
}

fn invisible_character(message: String) -> Error {
    invalid(message).advise("remove this character, or percent-encode it if it belongs there")
}

fn non_empty(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

fn withheld(rest: &str) -> Error {
    let message = format!(
        "the URL of the store {rest} contains a password, so the outer `fencepost` did not pass it on to this program"
    );
    Error::new(ErrorKind::Misconfigured, Operation::Parse, message)
        .not_applied()
        .advise("put the password into a file and name the file in the URL: `?password_file=/path`, or `?token_file=/path` for a token")
}

fn invalid(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidInput, Operation::Parse, message).not_applied()
}

impl fmt::Display for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:", self.scheme)?;
        if let Some(rest) = &self.after_unclear_login {
            return write!(f, "//…@{rest}");
        }
        match self.path.rsplit_once('@') {
            // The rest may be a login that lacks the two slashes before it.
            Some((_, behind)) if self.scheme != "file" => write!(f, "//…@{behind}"),
            _ if self.hosts.is_empty() => {
                let socket = self.option("socket").filter(|_| spellings::is_redis(&self.scheme));
                write!(f, "{}{}", socket.unwrap_or_default(), self.path)
            }
            // Without its host, `user:password` stands in the place of one.
            _ if self.hosts.iter().any(|host| is_half_a_login(host)) => write!(f, "//…{}", self.path),
            _ => write!(f, "//{}{}", self.hosts.join(","), self.path),
        }
    }
}

impl fmt::Debug for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoreUrl({self})")
    }
}

/// Finds an option that stands before the `?`, as in `file:/locks&fence=clock`. As a part of the path, it would name
/// another directory, and if it is a secret, messages would show it.
fn misplaced_option(before_options: &str) -> Option<&str> {
    // The search skips the login, because a password may contain text that looks like an option.
    let login_end = before_options.strip_prefix("//").and_then(|rest| rest.split('/').next()?.rfind('@'));
    let parts = before_options[login_end.map_or(0, |at| at + "//".len())..].split(['&', ';', ',']).skip(1);
    let mut options = parts.filter_map(|part| Some(part.split_once('=')?.0));
    options.find(|option| ["fence", "moving_from", "moving_to", "network"].contains(option) || is_secret(option))
}

/// Whether the value of an option is a secret, and not the name of a file with one.
fn is_secret(option: &str) -> bool {
    let option = option.to_ascii_lowercase();
    SECRET.iter().any(|part| option.contains(part)) && !option.ends_with("file")
}

/// Whether a wrong separator has made a secret a part of an option's value, as in `?user=bob?password=…`.
fn has_secret_inside(value: &str) -> bool {
    let later_parts = value.split(['?', ';', ',', ' ']).skip(1);
    let mut options = later_parts.filter_map(|part| Some(part.split_once('=')?.0.to_ascii_lowercase()));
    // Not `is_secret`, whose words can also be in free text, such as `author=bob`.
    let endings = ["password", "secret", "token"];
    let names_secret = |option: String| option == "auth" || endings.iter().any(|word| option.ends_with(word));
    // The value can be the URL of another store, with options of its own.
    !value.contains("://") && options.any(names_secret)
}

/// Looks for an `@` in the path or the options that may be the real end of the login, and returns the text after it,
/// which is safe to show. For example, `mysql://bob:12/34@h/db` can mean port 12 of the host `bob`, or the password
/// `12/34`, so only `h/db` is shown.
fn after_unclear_login(scheme: &str, authority: &str, path: &str, query: &str) -> Option<String> {
    let suspect_option = if spellings::is_redis_over_tcp(scheme, path) {
        // A Redis password needs no user and colon before it, so any authority can be the start of one.
        query.split('&').take_while(|pair| !expects_at_sign(pair)).filter(|pair| pair.contains('@')).last()
    } else if authority.contains(':') {
        // Only the text before the first `=` is suspect, because an `@` is common in values such as `user=bob@shop`.
        query.split('=').next()
    } else {
        return None;
    };
    let (_, rest) = suspect_option.and_then(|option| option.rsplit_once('@')).or_else(|| path.rsplit_once('@'))?;
    rest.split('?').next().map(str::to_owned)
}

/// Whether an `@` would be normal in the value of `OPTION=VALUE`, because it is a secret, a name, a path or a URL.
fn expects_at_sign(pair: &str) -> bool {
    pair.split('@').next().and_then(|start| start.split_once('=')).is_some_and(|(option, value)| {
        is_secret(option) || option.ends_with("user") || option.ends_with("name") || value.contains('/')
    })
}

/// Whether `authority` is the `user:pass` of `user:pass/word@host`, which would be taken for a host and its port.
fn is_half_a_login(authority: &str) -> bool {
    let port = authority.rsplit([',', ']']).next().and_then(|host| host.split_once(':')).map(|(_, port)| port);
    !authority.contains('@') && port.is_some_and(|port| !port.bytes().all(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests;
