//! The URL options of MySQL's other clients.

use fencepost_core::{
    error::Error,
    url::{
        StoreUrl,
        dialect::{
            Dialect,
            Meaning::{Alias, Ignored, Seconds, Unsupported, Values},
            OFF, ON, SQL,
        },
    },
};

const OPTIONS: &Dialect = &[
    ("accept_risk", Ignored), // our own, which the facade reads
    // The program `mysql`, and the drivers for Python, Ruby and PHP
    ("ssl-ca ssl_ca sslca sslrootcert serverSslCert", Alias("ca")),
    ("ssl-cert ssl_cert sslcert", Alias("cert")),
    ("ssl-key ssl_key sslkey", Alias("key")),
    ("ssl-crl ssl_crl ssl-crlpath", Alias("crl")),
    ("ssl_disabled", Values(&[(ON, "tls=no"), (OFF, "")])),
    ("ssl_verify_cert verifyServerCertificate", Values(&[(ON, "tls=yes verified"), (OFF, "tls_verify=none")])),
    ("ssl_verify_identity ssl_check_hostname", Values(&[(ON, "tls_verify=full"), (OFF, "tls_verify=ca")])),
    ("unix_socket socketPath localSocket", Alias("socket")),
    ("connect_timeout", Seconds),
    ("read_timeout write_timeout use_unicode binary_prefix local_infile compress sql_mode auth_plugin", Ignored),
    (
        "read_default_file default_file",
        Unsupported("write the host and the user into the URL, and use `password_file`"),
    ),
    // Node.js
    ("connectionLimit multipleStatements dateStrings supportBigNumbers", Ignored),
    // go-sql-driver (dsn.go), and the system variables of its README
    ("readTimeout writeTimeout checkConnLiveness maxAllowedPacket rejectReadOnly connectionAttributes", Ignored),
    ("parseTime loc timeTruncate tinyInt1IsBool columnsWithAlias clientFoundRows", Ignored),
    ("interpolateParams multiStatements allowAllFiles time_zone transaction_isolation", Ignored),
    ("allowNativePasswords", Values(&[(ON, "")])),
    // JDBC
    ("useSSL useSsl", Values(&[(ON, "tls=yes"), (OFF, "tls=no")])),
    ("requireSSL", Values(&[(ON, "tls=yes"), (OFF, "")])),
    ("trustServerCertificate", Values(&[(ON, "tls_verify=none"), (OFF, "verified")])),
    ("enabledTLSProtocols tlsVersions", Values(&[("TLSv1.2,TLSv1.3 TLSv1.2", "")])),
    ("allowPublicKeyRetrieval", Values(&[(ON, "")])),
    (
        "trustCertificateKeyStoreUrl clientCertificateKeyStoreUrl",
        Unsupported("name PEM files with `ca`, `cert` and `key`"),
    ),
    ("autoReconnect maxReconnects failOverReadOnly allowMultiQueries rewriteBatchedStatements useCursorFetch", Ignored),
    ("cachePrepStmts prepStmtCacheSize prepStmtCacheSqlLimit useServerPrepStmts createDatabaseIfNotExist", Ignored),
    ("connectionTimeZone useLegacyDatetimeCode useJDBCCompliantTimezoneShift zeroDateTimeBehavior", Ignored),
    ("connectionCollation characterSetResults tinyInt1isBit nullCatalogMeansCurrent permitMysqlScheme", Ignored),
];

pub(super) fn translate(url: &mut StoreUrl) -> Result<(), Error> {
    if url.option("sslkey").is_none() && url.option("key").is_none() {
        url.translate(&[("sslcert", Alias("ca"))])?; // as Prisma means it
    }
    url.translate(SQL)?;
    url.translate(OPTIONS)
}
