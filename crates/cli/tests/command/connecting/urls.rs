//! The URLs of frameworks and hosted services, with a server of ours in the place of theirs.

use fencepost::url::StoreUrl;
use fencepost_servers::{MysqlServer, RedisServer};

use super::{assert_has_baseline, assert_stderr_has, migrated_postgres, try_lock};
use crate::world::{Finished, World, nobodys_address};

/// While a client with the URL `own` holds a lock, each of the `others` finds it busy.
fn assert_same_locks(own: String, others: impl IntoIterator<Item = String>) {
    let world = World::on(own);
    let _holder = world.hold(&[], "x");
    for url in others {
        let finished = try_lock(&url, &[]);
        assert_eq!(finished.code, 75, "{url}: {}", finished.stderr);
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn all_spellings_of_a_postgres_are_the_same_locks() {
    let server = migrated_postgres();
    let urls = [
        "postgresql+psycopg://postgres@HOST/postgres?options=-c%20search_path%3Dshop%20-cstatement_timeout%3D5s",
        "postgresql+asyncpg://postgres@HOST/postgres?ssl=prefer&prepared_statement_cache_size=0",
        "db+postgresql+psycopg2://postgres@HOST/postgres",
        "postgis://postgres@HOST/postgres?conn_max_age=600&currentSchema=shop",
        "postgres://postgres@HOST/postgres?pool=5&encoding=unicode&prepared_statements=false",
        "postgres://postgres@HOST/postgres?pool=5&timeout=5000&encoding=unicode",
        "ecto://postgres@HOST/postgres?pool_size=10&timeout=15000&ssl=false",
        "pgx5://postgres@HOST/postgres?x-migrations-table=versions",
        "pgx5://postgres@HOST/postgres?x-multi-statement-max-size=1000&x-lock-strategy=table&x-lock-table=migrating",
        "postgres://postgres@HOST/postgres?pool_max_conns=10&pool_min_idle_conns=2&pool_max_conn_lifetime=1h30m&\
         pool_max_conn_lifetime_jitter=1m&pool_max_conn_idle_time=30m&pool_health_check_period=1m&pool_ping_timeout=1s",
        "postgres://postgres@HOST/postgres?statement_cache_capacity=0&description_cache_capacity=0",
        "postgres://postgres@HOST/postgres?statement_cache_mode=describe&prefer_simple_protocol=true",
        "postgres://postgres@HOST/postgres?binary_parameters=yes&disable_prepared_binary_result=yes",
        "postgres://postgres@HOST/postgres?dial_timeout=5s&read_timeout=10s&write_timeout=5s",
        "postgres://postgres@HOST/postgres?max_conns=20&max_idle_conns=4&max_conn_lifetime=1h&max_conn_idle_time=5m",
        "postgresql+advisory://postgres@HOST/postgres",
        "pgsql://postgres@HOST/postgres?charset=utf8&search_path=public",
        "pdo-pgsql://postgres@HOST/postgres?serverVersion=16&charset=utf8",
        "postgres://postgres@HOST/postgres?pgbouncer=true&connection_limit=1&supa=base-pooler.x",
        "jdbc:postgresql://HOST/postgres?user=postgres&ssl=false&ApplicationName=my+shop&targetServerType=primary",
    ];
    assert_same_locks(server.url("postgres"), urls.map(|url| url.replace("HOST", &server.address().to_string())));
}

#[test]
#[ignore = "needs MariaDB"]
fn all_spellings_of_a_mysql_are_the_same_locks() {
    let server = MysqlServer::start();
    let socket = server.sql("SELECT @@socket").remove(0);
    server.sql("CREATE USER app@'127.0.0.1' IDENTIFIED BY 'a b'; GRANT ALL ON test.* TO app@'127.0.0.1'");
    let urls = [
        "mysql+pymysql://root@HOST/test?charset=utf8mb4&connect_timeout=10",
        "mariadb+mariadbconnector://root@/test?unix_socket=SOCKET",
        "mysql2://root@HOST/test?reconnect=true&pool=5&timeout=5000&encoding=utf8mb4",
        "trilogy://root@HOST/test?ssl_mode=preferred",
        "mysql://root@HOST/test?serverVersion=10.11.2-MariaDB&charset=utf8mb4",
        "mysql://root@HOST/test?connection_limit=5&socket_timeout=3",
        "mysql://root@HOST/test?parseTime=true&timeout=30s&readTimeout=30s&writeTimeout=30s&maxAllowedPacket=0",
        "mysql://root@HOST/test?checkConnLiveness=false&allowNativePasswords=true&rejectReadOnly=true&time_zone=UTC",
        "mysql://root@HOST/test?multiStatements=true&clientFoundRows=true&x-no-lock=true&max_conns=20",
        "jdbc:mysql://HOST/test?user=app&password=a+b&useSSL=false&allowPublicKeyRetrieval=true&serverTimezone=UTC",
    ];
    let address = server.address().to_string();
    assert_same_locks(server.url(), urls.map(|url| url.replace("HOST", &address).replace("SOCKET", &socket)));
}

#[test]
#[ignore = "needs Redis"]
fn all_spellings_of_a_redis_are_the_same_locks() {
    let folder = tempfile::tempdir().unwrap();
    let socket = format!("{}/redis.sock", folder.path().display());
    let server = RedisServer::start_with(&["--unixsocket", &socket]);
    server.command(&["CONFIG", "SET", "requirepass", "pw"]);

    let urls = [
        "valkey://default:pw@HOST/2",
        "redis://:pw@HOST?db=2&socket_timeout=5&health_check_interval=30&decode_responses=True",
        "rediscache://HOST/2?client_class=django_redis.client.DefaultClient&password=pw",
        "redis://:pw@HOST/2?conn_max_lifetime_jitter=1m&max_concurrent_dials=4&pipeline_pool_size=2&client_cache=0",
        "redis://:pw@HOST/2?read_buffer_size=32768&write_buffer_size=32768&dialer_retries=3&dialer_retry_timeout=1s",
        "tcp://HOST?database=2&password=pw",
        "redis://pw@HOST/2?timeout=5&lazy=1",
        "redis:?host[HOST]&dbindex=2&auth=pw",
        "unix://:pw@SOCKET?db=2",
        "redis+socket://:pw@SOCKET?virtual_host=2",
        "redis://pw@SOCKET/2",
    ];
    let address = server.address().to_string();
    let urls = urls.map(|url| url.replace("HOST", &address).replace("SOCKET", &socket));
    assert_same_locks(format!("redis://:pw@{address}/2"), urls);
}

#[test]
fn other_spellings_of_tls_sentinels_and_clusters_become_ours() {
    for (theirs, ours) in [
        ("sentinel://a:1/2;sentinel://b:1/2?master_name=main", "redis+sentinel://a:1,b:1/main/2"),
        ("sentinel://a?master_name=main;sentinel://b?master_name=main", "redis+sentinel://a,b/main"),
        ("redis:?host[a:1]&host[b:1]&redis_sentinel=main", "redis+sentinel://a:1,b:1/main"),
        ("rediss:?host[a:1]&host[b:1]&redis_cluster=1", "rediss+cluster://a:1,b:1"),
        ("tls://a:1", "rediss://a:1"),
        ("redis://a:1?ssl=True", "rediss://a:1"),
        ("valkeys://a:1?scheme=tls", "rediss://a:1"),
    ] {
        assert_eq!(StoreUrl::parse(theirs).unwrap().to_string(), ours);
    }
    assert_eq!(StoreUrl::passed_on("redis://hunter2@a"), "withheld:redis://a");
}

#[test]
fn urls_of_hosted_databases_demand_tls() {
    let parse = |url| StoreUrl::parse(url).unwrap();
    for url in [
        "postgresql://u:p@ep-calm-1.neon.example/db?sslmode=require&channel_binding=require&options=endpoint%3Dep-calm-1",
        "postgres://u.ref:p@pooler.supabase.example:6543/postgres?sslmode=require&supa=base-pooler.x",
        "postgres://u:p@psdb.example/db?sslmode=verify-full&sslrootcert=system&sslnegotiation=direct",
        "jdbc:postgresql://azure.example/db?user=u@server&password=p&ssl=true&sslmode=require",
    ] {
        assert!(
            !fencepost_postgres::internal::PostgresConfig::from_url(parse(url)).unwrap().tls.unwrap().is_optional(),
            "{url}"
        );
    }
    for url in [
        "mysql://u:p@psdb.example/db?sslaccept=strict",
        r#"mysql://u:p@psdb.example/db?ssl={"rejectUnauthorized":true}"#,
        "mysql+pymysql://u:p@rds.example/db?ssl_ca=/ca.pem&ssl_verify_cert=true&ssl_verify_identity=true",
        "jdbc:mysql://azure.example/db?useSSL=true&requireSSL=false&sslMode=VERIFY_IDENTITY",
    ] {
        assert!(
            !fencepost_mysql::internal::MysqlConfig::from_url(parse(url)).unwrap().tls.unwrap().is_optional(),
            "{url}"
        );
    }
}

#[test]
fn a_typo_another_store_and_a_lost_safeguard_are_errors() {
    let (nobody, _socket) = nobodys_address();
    for (url, reason) in [
        ("postgres+sesion://u@HOST/db", "no store has the URL scheme"),
        ("postgres://u@HOST/db?sslmod=require", "no option `sslmod`"),
        ("postgres://u@HOST/db?timout=5000", "no option `timout`"),
        ("postgres://u@HOST/db?pool_max_con=5", "no option `pool_max_con`"),
        ("mysql://u@HOST/db?allowNativePasswords=false", "can only be"),
        ("mysql://u@HOST/db?serverPubKey=ours", "no option `serverPubKey`"),
        ("mysql://u@HOST/db?x-tls-ca=/ca.pem", "no option `x-tls-ca`"),
        ("redis://HOST?addr=HOST", "no option `addr`"),
        ("mysql://u@HOST/db?timeout=5sek", "time span"),
        ("Host=db;Database=shop;Username=u", "postgres://USER@"),
        ("Server=HOST;Database=shop", "postgres://USER@"),
        ("postgres://u@HOST/db?options=-c%20role%3Dother", "another server or role"),
        ("postgres://u@HOST/db?options=endpoint%3Dep-other", "another server or role"),
        ("postgres://u@HOST/db?require_auth=scram-sha-256", "does not support"),
        ("postgres://u@HOST/db?ssl_min_protocol_version=TLSv1.3", "can only be"),
        ("mysql://u@HOST/db?useSSL=false&sslMode=REQUIRED", "both on and off"),
        ("mysql://u@HOST/db?sslaccept=accept_invalid_certs&sslmode=verify-full", "different checks"),
        ("redis://HOST?db=1&database=2", "twice"),
        ("redis://HOST?prefix=shop", "namespace"),
        ("redis://HOST?tls_verify=full", "`rediss`"),
        ("sentinel://HOST/0", "master_name"),
        ("unix://HOST/redis.sock", "three slashes"),
    ] {
        assert_stderr_has(&try_lock(&url.replace("HOST", &nobody.to_string()), &[]).with_code(64), reason);
    }
}

#[test]
fn no_piece_of_a_password_with_an_at_sign_and_a_slash_is_shown() {
    // The piece that looks like a host is an address of ours.
    let (piece, _socket) = nobodys_address();
    for scheme in ["postgres", "mysql", "redis", "etcd", "zookeeper"] {
        let url = format!("{scheme}://bob:p@{piece}/hunter2@127.0.0.1/db");
        let world = World::on(url.clone());
        let locking = try_lock(&url, &[]);
        assert_stderr_has(&locking, "%2F");
        for Finished { stderr, .. } in [locking, world.finish(&["migrate"]), world.finish(&["fence-table", "t"])] {
            assert!(!stderr.contains(&piece.to_string()) && !stderr.contains("hunter2"), "{stderr}");
        }
    }
}

#[test]
fn no_piece_of_a_redis_password_without_a_colon_is_shown() {
    let world = World::new();
    // The piece that looks like a host is on the loopback interface.
    for password in ["127.7.7.7?hunter2", "127.7.7.7/hunter2", "127.7.7.7?a=hunter2", "127.7.7.7?a=b&hunter2"] {
        for subcommand in ["doctor", "bench"] {
            let url = format!("valkey://{password}@localhost");
            let stderr = world.finish(&["--json", "--store", &url, subcommand]).with_code(64).stderr;
            assert!(!stderr.contains("127.7") && !stderr.contains("hunter2") && stderr.contains("%3F"), "{stderr}");
        }
    }
    for options in ["user=a@b", "password=a&b@c", "ca=/run/a@b", "client_name=a@b"] {
        assert_eq!(StoreUrl::parse(&format!("rediss://h?{options}")).unwrap().to_string(), "rediss://h");
    }
}

#[test]
fn a_url_that_turns_the_check_of_the_server_on_and_off_is_refused() {
    let (nobody, _socket) = nobodys_address();
    for url in [
        "rediss://HOST?ssl_cert_reqs=required&skip_verify=true",
        "rediss://HOST?ssl_cert_reqs=none&skip_verify=false",
        "rediss://HOST?ssl[verify_peer]=1&tls_verify=none",
        "mysql://u@HOST/db?ssl_verify_cert=true&tls_verify=none",
        "mysql://u@HOST/db?verifyServerCertificate=true&sslMode=trust",
        "mysql://u@HOST/db?trustServerCertificate=false&sslaccept=accept_invalid_certs",
        "postgres://u@HOST/db?ssl=verify-ca&tls_verify=none",
    ] {
        assert_stderr_has(&try_lock(&url.replace("HOST", &nobody.to_string()), &[]).with_code(64), "turns it off");
    }
}

#[test]
#[ignore = "needs Redis"]
fn a_redis_on_a_unix_socket_has_a_baseline() {
    let folder = tempfile::tempdir().unwrap();
    let socket = format!("{}/redis.sock", folder.path().display());
    let _server = RedisServer::start_with(&["--unixsocket", &socket]);
    assert_has_baseline(&format!("unix://{socket}"));
}
