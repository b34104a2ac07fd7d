//! The URL options of PostgreSQL's other clients.

use fencepost_core::{
    error::Error,
    url::{
        StoreUrl,
        dialect::{
            Dialect,
            Meaning::{Alias, Ignored, Unsupported, Values},
            OFF, SQL,
        },
        settings::invalid,
    },
};

const OPTIONS: &Dialect = &[
    ("accept_risk", Ignored), // our own, which the facade reads
    // libpq
    ("application_name fallback_application_name client_encoding load_balance_hosts tcp_user_timeout", Ignored),
    ("keepalives keepalives_count keepalives_idle keepalives_interval gssdelegation gsslib krbsrvname", Ignored),
    ("sslcompression sslsni sslnegotiation ssl_max_protocol_version", Ignored),
    ("ssl_min_protocol_version", Values(&[("TLSv1.2 TLSv1.1 TLSv1", "")])),
    ("sslrootcert", Alias("ca")),
    ("sslkey", Alias("key")),
    ("sslcrl sslcrldir", Alias("crl")),
    ("require_auth requirepeer", Unsupported("remove it, and verify the server with `sslmode=verify-full`")),
    // The client always looks for the primary, since a standby grants no locks.
    ("target_session_attrs", Values(&[("read-write primary any prefer-standby", "")])),
    // Settings for the application's own statements
    (APPLICATION_SETTINGS, Ignored),
    ("currentSchema schema_search_path min_messages", Ignored),
    // Prisma, Supabase, node-postgres and asyncpg
    ("pgbouncer supa workaround uselibpqcompat prepared_statement_cache_size command_timeout", Ignored),
    ("database", Alias("dbname")),
    // pgx 4 and 5 (conn.go and pgxpool/pool.go)
    ("pool_max_conns pool_min_conns pool_min_idle_conns pool_health_check_period pool_ping_timeout", Ignored),
    ("pool_max_conn_lifetime pool_max_conn_lifetime_jitter pool_max_conn_idle_time", Ignored),
    ("statement_cache_capacity statement_cache_mode description_cache_capacity", Ignored),
    ("default_query_exec_mode prefer_simple_protocol min_read_buffer_size", Ignored),
    // lib/pq (connector.go) and Bun (driver/pgdriver/config.go)
    ("binary_parameters disable_prepared_binary_result datestyle tz geqo", Ignored),
    ("dial_timeout read_timeout write_timeout", Ignored),
    // JDBC
    ("ApplicationName prepareThreshold preparedStatementCacheQueries preferQueryMode reWriteBatchedInserts", Ignored),
    ("stringtype defaultRowFetchSize assumeMinServerVersion loadBalanceHosts hostRecheckSeconds", Ignored),
    ("targetServerType", Values(&[("primary master any preferPrimary preferSecondary", "")])),
    ("readOnly", Values(&[(OFF, "")])),
    ("channelBinding", Alias("channel_binding")),
    ("gssEncMode", Alias("gssencmode")),
    (
        "sslfactory",
        Values(&[
            ("org.postgresql.ssl.LibPQFactory org.postgresql.ssl.DefaultJavaSSLFactory", ""),
            ("org.postgresql.ssl.NonValidatingFactory", "tls_verify=none"),
        ]),
    ),
];

/// The server's settings that affect neither where the locks are nor which role takes them.
const APPLICATION_SETTINGS: &str = "search_path statement_timeout lock_timeout idle_in_transaction_session_timeout \
    default_transaction_isolation TimeZone DateStyle work_mem jit application_name client_min_messages";

pub(super) fn translate(url: &mut StoreUrl) -> Result<(), Error> {
    url.translate(SQL)?;
    url.translate(OPTIONS)?;
    // A backslash keeps a blank inside a value.
    let options = url.take("options").unwrap_or_default().replace("\\ ", "_");
    let words = options.split([' ', '+']).map(|word| word.trim_start_matches("--").trim_start_matches("-c"));
    if words.filter(|word| !word.is_empty()).all(|setting| is_harmless(setting, url)) {
        return Ok(());
    }
    Err(invalid("the URL option `options` has a setting that may choose another server or role")
        .advise(format!("Fencepost does not pass `options` on; it accepts only these there: {APPLICATION_SETTINGS}")))
}

fn is_harmless(setting: &str, url: &StoreUrl) -> bool {
    match setting.split_once('=') {
        // Neon uses these for clients that do not send the host's name with TLS:
        // https://neon.com/docs/connect/connection-errors
        Some(("endpoint" | "project", endpoint)) => url.hosts().iter().any(|host| host.starts_with(endpoint)),
        Some((name, _)) => APPLICATION_SETTINGS.split(' ').any(|known| known.eq_ignore_ascii_case(name)),
        None => false,
    }
}
