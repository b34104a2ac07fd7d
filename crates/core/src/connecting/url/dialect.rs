//! Translates the URL options of other clients. Each store has a table of them.

// # Design
//
// **Every option is known by name.** Rejected: ignoring unknown ones, since a misspelt `sslmode` or `db` would then
// turn off a check, or lead to another set of locks.

use super::{StoreUrl, settings::invalid};
use crate::error::Error;

/// Names of options, separated by blanks, and what they mean. The rows apply in their order.
pub type Dialect = [(&'static str, Meaning)];

/// What another client's option means to Fencepost.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Meaning {
    /// The option only tunes the other client, so Fencepost ignores it.
    Ignored,
    /// The same as this option.
    Alias(&'static str),
    /// A time limit that Fencepost has too. A bare number counts as seconds.
    Seconds,
    /// A time limit that Fencepost has too. Other clients disagree on the unit of a bare number, so that is ignored.
    IgnoredWithoutUnit,
    /// For each list of values, in any case, what it stands for: `OPTION=VALUE`, the word `verified`, both or nothing.
    /// With `verified`, no other option may turn off the check of the certificate. Other values are errors.
    Values(&'static [(&'static str, &'static str)]),
    /// Fencepost cannot honour it, and gives this advice.
    Unsupported(&'static str),
}

/// The values that turn a switch on.
pub const ON: &str = "true yes on 1";
/// The values that turn a switch off.
pub const OFF: &str = "false no off 0";

/// The options that frameworks add to the URL of any SQL database.
pub const SQL: &Dialect = &[
    // Prisma
    ("connection_limit pool_timeout socket_timeout statement_cache_size", Meaning::Ignored),
    ("max_connection_lifetime max_idle_connection_lifetime", Meaning::Ignored),
    ("sslaccept", Meaning::Values(&[("strict", "tls_verify=full"), ("accept_invalid_certs", "tls_verify=none")])),
    ("sslidentity sslpassword", Meaning::Unsupported("name PEM files without a passphrase with `cert` and `key`")),
    // Rails
    ("pool max_connections min_connections checkout_timeout idle_timeout reaping_frequency", Meaning::Ignored),
    ("encoding collation reconnect prepared_statements statement_limit advisory_locks", Meaning::Ignored),
    ("keepalive max_age pool_jitter query_cache connection_retries retry_deadline verify_timeout", Meaning::Ignored),
    ("wait_timeout insert_returning migrations_paths database_tasks", Meaning::Ignored),
    ("timeout", Meaning::IgnoredWithoutUnit),
    // Ecto
    ("pool_count queue_target queue_interval idle_interval", Meaning::Ignored),
    // Ory's services (sqlcon/parse_opts.go)
    ("max_conns max_idle_conns max_conn_lifetime max_conn_idle_time", Meaning::Ignored),
    // golang-migrate (database/*/README.md), whose lock is the one around its own migrations
    ("x-multi-statement-max-size x-no-lock x-lock-strategy x-lock-table", Meaning::Ignored),
    ("x-migrations-table x-migrations-table-quoted x-multi-statement x-statement-timeout", Meaning::Ignored),
    // Django and SQLAlchemy
    ("conn_max_age conn_health_checks atomic_requests autocommit disable_server_side_cursors", Meaning::Ignored),
    ("CONN_MAX_AGE ATOMIC_REQUESTS pool_size pool_recycle pool_pre_ping max_overflow async_fallback", Meaning::Ignored),
    // Symfony and Laravel
    ("serverVersion charset timezone prefix prefix_indexes strict sticky", Meaning::Ignored),
    ("username", Meaning::Alias("user")),
    // JDBC
    ("connectTimeout socketTimeout loginTimeout tcpKeepAlive tcpNoDelay", Meaning::Ignored),
    ("useUnicode characterEncoding serverTimezone", Meaning::Ignored),
    ("sslMode ssl-mode ssl_mode", Meaning::Alias("sslmode")),
    (
        "ssl",
        Meaning::Values(&[
            (ON, "tls=yes"),
            (OFF, "tls=no"),
            // asyncpg
            ("disable", "tls=no"),
            ("allow prefer", ""),
            ("require", "tls=yes"),
            ("verify-ca", "tls_verify=ca verified"),
            // Node.js
            (r#"verify-full {"rejectUnauthorized":true}"#, "tls_verify=full"),
            (r#"no-verify {"rejectUnauthorized":false}"#, "tls_verify=none"),
        ]),
    ),
];

impl StoreUrl {
    /// Replaces the options of other clients by Fencepost's own.
    ///
    /// # Errors
    /// Fails with [`InvalidInput`](crate::error::ErrorKind::InvalidInput) for an option or a value that Fencepost
    /// cannot honour, and for two options that disagree.
    pub fn translate(&mut self, dialect: &Dialect) -> Result<(), Error> {
        for (names, meaning) in dialect {
            for name in names.split(' ') {
                if let Some(value) = self.take(name) {
                    self.apply(name, value, *meaning)?;
                }
            }
        }
        Ok(())
    }

    fn apply(&mut self, name: &str, value: String, meaning: Meaning) -> Result<(), Error> {
        match meaning {
            Meaning::Ignored => Ok(()),
            Meaning::Alias(ours) => self.set(ours, value),
            Meaning::Seconds if value.parse::<f64>().is_ok() => self.set(name, value + "s"),
            Meaning::IgnoredWithoutUnit if value.parse::<u64>().is_ok_and(|number| number > 0) => Ok(()),
            Meaning::Seconds | Meaning::IgnoredWithoutUnit => self.set(name, value),
            Meaning::Values(cases) => {
                let case = cases.iter().find(|(values, _)| is_among(values, &value));
                let Some((_, ours)) = case else {
                    let known: Vec<_> = cases.iter().filter_map(|(values, _)| values.split(' ').next()).collect();
                    return Err(invalid(format!("the URL option `{name}` can only be {}", known.join(" or "))));
                };
                if is_among(ours, "verified") {
                    self.check_demanded_by = Some(name.to_owned());
                }
                let setting = ours.split(' ').find_map(|word| word.split_once('='));
                setting.map_or(Ok(()), |(option, value)| self.set(option, value.to_owned()))
            }
            Meaning::Unsupported(advice) => {
                Err(invalid(format!("Fencepost does not support the URL option `{name}`")).advise(advice))
            }
        }
    }

    /// Adds an option.
    ///
    /// # Errors
    /// Fails with [`InvalidInput`](crate::error::ErrorKind::InvalidInput) if the URL has it with another value.
    pub fn set(&mut self, option: &str, value: String) -> Result<(), Error> {
        let present = self.options.entry(option.to_owned()).or_insert_with(|| value.clone());
        // Other clients have one switch for the certificate's check and one for the name's. If both are off, they
        // translate to `none` and `ca`, which is no conflict: `none` stays.
        let both_checks_are_off = option == "tls_verify" && present == "none" && value == "ca";
        if *present == value || both_checks_are_off {
            return Ok(());
        }
        Err(invalid(format!("the URL gives `{option}` twice, under different names")).advise("remove one of them"))
    }
}

pub(super) fn is_among(words: &str, word: &str) -> bool {
    words.split(' ').any(|known| known.eq_ignore_ascii_case(word))
}
