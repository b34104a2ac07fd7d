//! Reads the options of a libpq URL, and replaces its database.

use fencepost_core::tls::Policy;
use percent_encoding::percent_decode_str;

/// Finds an option with which libpq or another client can override the database in the path. Like them, it decodes
/// percent escapes.
pub(super) fn option_past_the_path(url: &str) -> Option<&'static str> {
    let (_, options) = url.split_once('?')?;
    options.split('&').find_map(|option| {
        let (name, _) = option.split_once('=').unwrap_or((option, ""));
        let name = percent_decode_str(name).decode_utf8_lossy();
        ["dbname", "database", "service", "servicefile"].into_iter().find(|past| name == *past)
    })
}

/// The URL with another database in its path.
pub(super) fn with_database(url: &str, database: &str) -> Result<String, String> {
    let (scheme, rest) =
        url.split_once("://").ok_or("the database is named by a URL, as in postgres://user@host/name")?;
    let (before, options) = rest.split_once('?').map_or((rest, None), |(before, options)| (before, Some(options)));
    let (authority, _) = before.split_once('/').ok_or("the URL names no database")?;
    let options = options.map(|options| format!("?{options}")).unwrap_or_default();
    Ok(format!("{scheme}://{authority}/{database}{options}"))
}

/// Splits a URL into the URL without libpq's TLS options, and the TLS settings.
/// With TLS, the client always checks the server's certificate and name, also where libpq would not.
pub(super) fn without_tls(url: &str) -> Result<(String, Option<Policy>), String> {
    let (before, options) = url.split_once('?').unwrap_or((url, ""));
    let is_of_tls =
        |option: &&str| matches!(option.split('=').next(), Some("sslmode" | "sslrootcert" | "sslcert" | "sslkey"));
    let (of_tls, kept): (Vec<_>, Vec<_>) = options.split('&').filter(|option| !option.is_empty()).partition(is_of_tls);
    let in_url = |name: &str| {
        of_tls
            .iter()
            .rev()
            .find_map(|option| option.strip_prefix(name)?.strip_prefix('='))
            .filter(|value| !value.is_empty())
    };

    let setting = |name, variable| {
        in_url(name).map(str::to_owned).or_else(|| std::env::var(variable).ok().filter(|value| !value.is_empty()))
    };
    let wanted = match setting("sslmode", "PGSSLMODE").as_deref() {
        None | Some("allow" | "prefer") => in_url("sslrootcert").or(in_url("sslcert")).is_some(),
        Some("disable") => false,
        Some("require" | "verify-ca" | "verify-full") => true,
        Some(_) => return Err("sslmode is disable, allow, prefer, require, verify-ca or verify-full".to_owned()),
    };

    let ca = setting("sslrootcert", "PGSSLROOTCERT").filter(|file| file != "system").map(Into::into);
    let client = match (setting("sslcert", "PGSSLCERT"), setting("sslkey", "PGSSLKEY")) {
        (Some(cert), Some(key)) => Some((cert.into(), key.into())),
        (Some(_), None) | (None, Some(_)) if wanted && in_url("sslcert").or(in_url("sslkey")).is_some() => {
            return Err("sslcert and sslkey belong together".to_owned());
        }
        _ => None,
    };
    let kept = if kept.is_empty() { String::new() } else { format!("?{}", kept.join("&")) };
    Ok((format!("{before}{kept}"), wanted.then_some(Policy::verified(ca, client))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_database_of_a_url_changes() {
        let changed = |url| with_database(url, "other");
        assert_eq!(
            changed("postgres://a:b@h:1/x?sslmode=disable").as_deref(),
            Ok("postgres://a:b@h:1/other?sslmode=disable")
        );
        assert!(changed("postgres://h").is_err() && changed("host=h dbname=x").is_err());
    }

    #[test]
    fn tls_options_are_read_as_libpq_does_or_more_strictly() {
        let (plain, tls) =
            without_tls("postgres://h/x?sslmode=verify-full&connect_timeout=5&sslrootcert=/ca.pem").unwrap();
        assert_eq!(plain, "postgres://h/x?connect_timeout=5");
        assert_eq!(tls, Some(Policy::verified(Some("/ca.pem".into()), None)));
        assert_eq!(without_tls("postgres://h/x?sslmode=prefer"), Ok(("postgres://h/x".to_owned(), None)));
        for option in ["sslrootcert=system", "sslrootcert=/ca.pem", "sslcert=c&sslkey=k"] {
            assert!(without_tls(&format!("postgres://h/x?{option}")).unwrap().1.is_some(), "{option}");
        }
        assert_eq!(without_tls("postgres://h/x?sslmode=&sslrootcert="), Ok(("postgres://h/x".to_owned(), None)));
        assert!(without_tls("postgres://h/x?sslmode=perhaps").is_err());
        assert!(without_tls("postgres://h/x?sslmode=require&sslcert=c").is_err());
    }
}
