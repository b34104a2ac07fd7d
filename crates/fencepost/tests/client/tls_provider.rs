//! A program chooses the provider of rustls. Without one, it can open only the stores that use no TLS.

use std::process::Command;

/// The features of rustls in a program that has only these features of `package`.
fn features_of_rustls(package: &str, features: &str) -> String {
    let output = Command::new(env!("CARGO"))
        .args("tree --locked --no-default-features -e normal --prefix none --format".split(' '))
        .args(["{p} {f}", "-p", package, "--features", features])
        .env("CARGO_RESOLVER_FEATURE_UNIFICATION", "selected") // another value can add the features of the whole workspace
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().lines().find(|line| line.starts_with("rustls v")).unwrap().to_owned()
}

/// With both `ring` and `aws_lc_rs`, the program's own `ClientConfig::builder()` panics.
#[test]
fn only_its_own_feature_enables_a_provider_of_rustls() {
    let (_, table) = include_str!("../../Cargo.toml").split_once("[features]").unwrap();
    let lines = table.lines().take_while(|line| !line.starts_with('['));
    let features = lines.filter_map(|line| Some(line.split_once(" = [")?.0));
    let others: Vec<_> = features.filter(|feature| !["ring", "aws-lc-rs"].contains(feature)).collect();
    for (features, expected) in
        [(&*others.join(","), [false, false]), ("postgres,ring", [true, false]), ("redis,aws-lc-rs", [false, true])]
    {
        let rustls = features_of_rustls("fencepost", features);
        assert_eq!([rustls.contains("ring"), rustls.contains("aws")], expected, "{features}: {rustls}");
    }
}

#[test]
fn every_build_of_the_cli_and_the_python_package_has_a_provider() {
    for feature in ["denokv", "etcd", "kubernetes", "mysql", "postgres", "redis", "s3", "serve", "zookeeper"] {
        assert!(features_of_rustls("fencepost-cli", feature).contains("ring"), "{feature}");
    }
    assert!(features_of_rustls("fencepost-python", "file").contains("ring"));
}

#[cfg(debug_assertions)]
#[tokio::test]
async fn without_a_provider_nothing_is_sent_where_tls_may_be_used() {
    use fencepost::{ErrorKind, Locks};

    fencepost_core::tls::HIDES_PROVIDERS.set(true);
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    server.set_nonblocking(true).unwrap();
    let host = server.local_addr().unwrap().to_string();
    for (url, advice) in [
        ("postgres://app@HOST/shop", "sslmode=disable"),
        ("postgres://app@HOST/shop?sslmode=prefer", "sslmode=disable"),
        ("postgres://app@HOST/shop?sslmode=verify-full", "`ring`"),
        ("mysql://app@HOST/shop", "sslmode=disable"),
        ("rediss://HOST", "`ring`"),
        ("rediss+sentinel://HOST/locks", "`ring`"),
        ("rediss+cluster://HOST", "`ring`"),
        ("redlocks://HOST", "`ring`"),
        ("etcds://HOST", "`ring`"),
        ("zookeepers://HOST", "`ring`"),
        ("denokvs://HOST?token=x", "`ring`"),
    ] {
        let error = Locks::open(&url.replace("HOST", &host)).await.unwrap_err();
        let message = error.to_string();
        assert_eq!(error.kind(), ErrorKind::Misconfigured, "{url}: {error}");
        assert!(message.contains("feature `ring`") && message.contains(advice), "{url}: {error}");
        assert!(server.accept().is_err(), "{url} has connected");
    }
}

#[cfg(debug_assertions)]
#[tokio::test]
#[ignore = "needs Redis, PostgreSQL, Deno KV"]
async fn plain_connections_need_no_provider() {
    use fencepost::{Locks, stores::postgres::migrate_url, url::StoreUrl};
    use fencepost_servers::{DenoKvServer, PostgresServer, RedisServer};

    fencepost_core::tls::HIDES_PROVIDERS.set(true);
    let (redis, postgres, deno) = (RedisServer::start(), PostgresServer::start(), DenoKvServer::start());
    let directory = tempfile::tempdir().unwrap();
    let database = format!("{}?sslmode=disable", postgres.url("postgres"));
    migrate_url(StoreUrl::parse(&database).unwrap()).await.unwrap();
    for url in [redis.url(), database, deno.url(), format!("file:{}", directory.path().display())] {
        let locks = Locks::open(&url).await.unwrap().for_efficiency();
        _ = locks.lock("a").await.unwrap().release().await.unwrap();
    }
}
