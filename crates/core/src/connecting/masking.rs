//! Hides the passwords of URLs in text that people read.
//!
//! Users sometimes name a lock after a database's URL, or put one into a label. The name has to be stored as it is, so
//! that all clients exclude each other, but no message, log line or metric needs to repeat the password.
//!
//! # Design
//!
//! **Only the secret is replaced,** so that people can still tell two names apart. Rejected: parsing the URL, because a
//! name need not be a valid one, and the text around it is not.
//!
//! **The rules are closed to new cases,** since any text can be a secret. Node and Java have their own copies, which
//! `masking/cases.txt` keeps in step with this one.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

const SEPARATOR: &str = "://";
const MASK: &str = "***";
/// How our own advice shows where a password goes.
const PLACEHOLDER: &str = "PASSWORD";

/// Returns `text` with `***` in place of the password of each URL in it, and of options such as `?token=…`.
///
/// The result is borrowed if there was nothing to hide.
pub fn masked(text: &str) -> Cow<'_, str> {
    if !text.contains(SEPARATOR) && !text.contains('%') {
        return Cow::Borrowed(text);
    }
    let shown: String = text.split_inclusive(char::is_whitespace).map(masked_word).collect();
    if shown == text { Cow::Borrowed(text) } else { Cow::Owned(shown) }
}

/// Whether `text` has a URL with `user:password@`, other than one that may be an issuer and an e-mail address.
///
/// People join those with a colon, as in `signup:https://idp.example.com:ann@example.com`. That is still masked, since
/// it cannot be told from the login of a user such as `ann.lee`.
pub(crate) fn has_login(text: &str) -> bool {
    let Cow::Owned(shown) = masked(text) else { return false };
    shown.match_indices(":***@").any(|(end, _)| !ends_with_website(&shown[..end]))
}

fn ends_with_website(text: &str) -> bool {
    let Some((before, host)) = text.rsplit_once(SEPARATOR) else { return false };
    let is_label = |label: &str| !label.is_empty() && label.chars().all(|c| c.is_alphanumeric() || c == '-');
    let is_host = host == "localhost" || host.contains('.') && host.split('.').all(is_label);
    is_host && ["http", "https"].iter().any(|web| scheme_at_end(before).eq_ignore_ascii_case(web))
}

fn scheme_at_end(text: &str) -> &str {
    text.rsplit(|c: char| !c.is_ascii_alphanumeric() && c != '+').next().unwrap_or_default()
}

fn masked_word(word: &str) -> Cow<'_, str> {
    if word.contains(SEPARATOR) {
        return Cow::Owned(masked_urls(word));
    }
    // The paths of files, nodes and requests contain a name in this encoding.
    if word.contains("%2F%2F") || word.contains("%2f%2f") {
        let decoded = percent_decode_str(word).decode_utf8_lossy();
        let shown = masked_urls(&decoded);
        if shown != decoded {
            return Cow::Owned(shown);
        }
    }
    Cow::Borrowed(word)
}

/// Masks each URL of a word. There can be several, since an option can name another store.
fn masked_urls(word: &str) -> String {
    let mut pieces = word.split(SEPARATOR);
    let mut shown = pieces.next().unwrap_or_default().to_owned();
    for url in pieces {
        let scheme = scheme_at_end(&shown);
        let is_redis = scheme.starts_with("redis") || scheme.starts_with("valkey");
        shown.push_str(SEPARATOR);
        shown.push_str(&without_password(&without_secret_options(url), is_redis));
    }
    shown
}

/// Masks the login of a URL without its scheme. A password may contain a raw `@` or `/`, so it ends at the last `@`.
fn without_password(url: &str, is_redis: bool) -> String {
    // The `@` of `alpine:3.19@sha256:…` begins the digest of a container image.
    let Some(end) = url.rmatch_indices('@').map(|(at, _)| at).find(|at| !url[*at..].starts_with("@sha256:")) else {
        return url.to_owned();
    };
    let (login, host) = (&url[..end], &url[end + 1..]);
    let is_path = |text: &str| text.contains(['/', '?', '[']);
    match login.split_once(':') {
        Some((_, PLACEHOLDER)) => url.to_owned(),
        Some((user, password)) if user.is_empty() || !(is_path(user) || begins_with_port(password)) => {
            format!("{user}:{MASK}@{host}")
        }
        // As for `redis-cli`, a single word before the `@` is the password.
        None if is_redis && !is_path(login) => format!("{MASK}@{host}"),
        _ => url.to_owned(),
    }
}

/// Whether the text after a colon is a port and more of the URL, as in `host:8080/users/ann@example.com`.
fn begins_with_port(text: &str) -> bool {
    let rest = text.trim_start_matches(|c: char| c.is_ascii_digit());
    rest.len() < text.len() && rest.starts_with(['/', '?', ','])
}

fn without_secret_options(url: &str) -> String {
    let Some((before, query)) = url.split_once('?') else { return url.to_owned() };
    let options = query.split('&').map(|option| match option.split_once('=') {
        Some((name, value)) if is_secret(name) && !value.is_empty() => {
            // Within a message, a quote or a space follows the URL.
            let after = value.find(|c: char| c == '"' || c == '`' || c.is_whitespace()).map_or("", |end| &value[end..]);
            format!("{name}={MASK}{after}")
        }
        _ => option.to_owned(),
    });
    format!("{before}?{}", options.collect::<Vec<_>>().join("&"))
}

/// A name can be any URL, so `author` and `passenger` must not count, and neither do the `HARMLESS_ENDINGS`.
fn is_secret(option: &str) -> bool {
    const ENDINGS: [&str; 8] =
        ["auth", "credential", "credentials", "pass", "passphrase", "passwd", "password", "token"];
    const HARMLESS_ENDINGS: [&str; 5] = ["bypass", "file", "name", "page_token", "pagetoken"];

    let option = option.to_ascii_lowercase();
    let has_one_of = |endings: &[&str]| endings.iter().any(|ending| option.ends_with(ending));
    (has_one_of(&ENDINGS) || option.contains("secret")) && !has_one_of(&HARMLESS_ENDINGS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_hidden_and_the_rest_stays() {
        for case in include_str!("masking/cases.txt").lines().filter(|line| !line.starts_with('#')) {
            let (text, shown) = case.split_once(" => ").unwrap_or((case, case));
            assert_eq!(masked(text), shown);
            assert!(matches!(masked(shown), Cow::Borrowed(same) if same == shown), "{shown} can pass through again");
        }
    }
}
