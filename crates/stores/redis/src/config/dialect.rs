//! The URL options of Redis's other clients. Parsing has translated those that say where the server is.

use fencepost_core::url::dialect::{
    Dialect,
    Meaning::{Alias, Ignored, Seconds, Unsupported, Values},
    OFF, ON,
};

pub(super) const OPTIONS: &Dialect = &[
    ("accept_risk", Ignored), // our own, which the facade reads
    ("username", Alias("user")),
    ("auth", Alias("password")),
    ("timeout connect_timeout", Seconds),
    (
        "prefix key_prefix keyPrefix namespace",
        Unsupported("remove it; Fencepost's namespace is the prefix of its keys"),
    ),
    // redis-py, Celery and Django
    ("ssl_ca_certs ssl[cafile]", Alias("ca")),
    ("ssl_certfile ssl[local_cert]", Alias("cert")),
    ("ssl_keyfile ssl[local_pk]", Alias("key")),
    // To a client in Python, `optional` means `required`.
    (
        "ssl_cert_reqs",
        Values(&[("required CERT_REQUIRED optional CERT_OPTIONAL", "verified"), ("none CERT_NONE", "tls_verify=none")]),
    ),
    ("ssl[verify_peer]", Values(&[(ON, "verified"), (OFF, "tls_verify=none")])),
    ("ssl_check_hostname ssl[verify_peer_name]", Values(&[(ON, "tls_verify=full"), (OFF, "tls_verify=ca")])),
    ("socket_timeout socket_connect_timeout socket_keepalive retry_on_timeout health_check_interval", Ignored),
    ("max_connections decode_responses encoding encoding_errors client_name client_class protocol", Ignored),
    ("retry_on_error socket_read_size lib_name lib_version", Ignored),
    // Rails
    ("pool reconnect_attempts driver id", Ignored),
    // Symfony and Laravel
    ("tcp_nodelay async_connect alias", Ignored),
    ("lazy persistent persistent_id read_timeout read_write_timeout retry_interval tcp_keepalive class", Ignored),
    // Node.js
    ("family connectTimeout maxRetriesPerRequest enableReadyCheck lazyConnect", Ignored),
    ("keepAlive noDelay commandTimeout socketTimeout connectionName enableOfflineQueue enableAutoPipelining", Ignored),
    // go-redis (options.go, osscluster.go and sentinel.go) and rueidis (url.go)
    ("max_idle_conns max_active_conns conn_max_idle_time conn_max_lifetime idle_timeout max_conn_age", Ignored),
    ("min_retry_backoff max_retry_backoff pool_fifo idle_check_frequency max_redirects", Ignored),
    ("dial_timeout write_timeout pool_size pool_timeout min_idle_conns max_retries", Ignored),
    ("conn_max_lifetime_jitter conn_max_lifetime_reap_interval max_concurrent_dials dialer_retries", Ignored),
    ("dialer_retry_timeout read_buffer_size write_buffer_size", Ignored),
    ("pipeline_pool_size pipeline_min_idle_conns pipeline_read_buffer_size pipeline_write_buffer_size", Ignored),
    ("context_timeout_enabled failing_timeout_seconds client_cache unstable_resp3", Ignored),
    ("disable_identity disableIdentity identity_suffix identitySuffix", Ignored),
    ("skip_verify", Values(&[(ON, "tls_verify=none"), (OFF, "verified")])),
    // Lettuce, which Spring uses
    ("clientName libraryName libraryVersion", Ignored),
    ("verifyPeer", Values(&[("FULL", "tls_verify=full"), ("CA", "tls_verify=ca"), ("NONE", "tls_verify=none")])),
];
