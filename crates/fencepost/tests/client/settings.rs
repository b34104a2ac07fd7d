//! Checks the table of URL settings on the page of each store: all settings are there, with their defaults.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use fencepost::{
    Locks,
    url::{StoreUrl, parse_span},
};
use fencepost_denokv::internal::DenoKvConfig;
use fencepost_etcd::internal::EtcdConfig;
use fencepost_mysql::internal::MysqlConfig;
use fencepost_postgres::internal::PostgresConfig;
use fencepost_redis::internal::{RedisConfig, RedlockConfig, SentinelConfig};
use fencepost_zookeeper::internal::ZooKeeperConfig;

/// The pages with the URLs that they describe. The URLs use TLS, so that the TLS settings count too.
const PAGES: &[(&str, &[&str])] = &[
    ("file", &["file:/nowhere"]),
    ("redis", &["rediss://h", "rediss+sentinel://h/service", "rediss+cluster://h"]),
    ("redlock", &["redlocks://h1,h2,h3"]),
    ("postgres", &["postgres://user@h/database"]),
    ("mysql", &["mysql://user@h/database"]),
    ("denokv", &["denokvs://h"]),
    ("etcd", &["etcds://h"]),
    ("kubernetes", &["kubernetes://locks"]),
    ("zookeeper", &["zookeepers://h"]),
];

/// The other words in the error message that lists the settings.
const PROSE: [&str; 8] = ["and", "calls", "for", "knows", "libpq", "s", "them", "what"];

/// The settings in the table of a page, each with its default.
fn table(page: &str) -> BTreeMap<String, String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../docs/stores/{page}.md"));
    let text = fs::read_to_string(path).unwrap();
    let (_, table) =
        text.split_once("| setting | meaning | default | values |\n|---|---|---|---|\n").expect("the table");
    let rows = table.lines().take_while(|line| line.starts_with('|'));
    let cells = rows.map(|row| row.split('|').map(str::trim).collect::<Vec<_>>());
    let named = cells.flat_map(|cells| {
        let names: Vec<_> = cells[1].split(", ").map(|name| name.trim_matches('`').to_owned()).collect();
        names.into_iter().map(move |name| (name, cells[3].to_owned()))
    });
    named.collect()
}

/// The error for a URL with a setting that the store does not know. It comes before the store connects.
async fn error_for(url: &str, settings: &str) -> String {
    Locks::open(&format!("{url}?{settings}")).await.unwrap_err().to_string()
}

/// The client would connect without any login.
#[tokio::test]
async fn different_logins_are_refused_where_all_hosts_have_one() {
    for scheme in ["redis+sentinel", "redis+cluster", "postgres", "etcd", "zookeeper"] {
        let path = if scheme == "redis+sentinel" { "/service" } else { "" };
        let error = error_for(&format!("{scheme}://ann:hunter2@h1,bob:hunter3@h2{path}"), "zzz=1").await;
        assert!(error.contains("cannot have different logins") && !error.contains("hunter"), "{scheme}: {error}");
    }
}

#[tokio::test]
async fn the_pages_of_the_stores_have_the_settings_that_their_urls_take() {
    for &(page, urls) in PAGES {
        let of_tls = (!matches!(page, "file" | "kubernetes")).then(|| table("../operations/connecting"));
        let mut table = table(page);
        table.extend(of_tls.into_iter().flatten());

        for url in urls {
            let error = error_for(url, "zzz=1").await;
            let (_, known) = error.split_once("these options: ").expect("the store names what it knows");
            let words = known.split(|c: char| !(c.is_ascii_lowercase() || c == '_' || c == ':' || c == '`'));
            let names = words.filter(|word| !word.is_empty() && !word.contains([':', '`']) && !PROSE.contains(word));
            for name in names {
                assert!(table.contains_key(name), "docs/stores/{page}.md lacks the setting `{name}` of {url}");
            }
        }

        for name in table.keys() {
            let mut taken = false;
            for url in urls {
                // The error names the first unknown setting by the alphabet: this one, or `zzz`, which no store knows.
                taken |= !error_for(url, &format!("{name}=1s&zzz=1")).await.contains(&format!("no option `{name}`"));
            }
            assert!(taken, "docs/stores/{page}.md has a setting `{name}`, and no URL takes it");
        }
    }
}

#[test]
fn the_pages_of_the_stores_have_the_default_time_limits() {
    let read = |url: &str| StoreUrl::parse(url).unwrap();
    let redis = RedisConfig::from_url(read("redis://h")).unwrap();
    let sentinel = SentinelConfig::from_url(read("redis+sentinel://h/service")).unwrap();
    let replicated = RedisConfig::from_url(read("redis://h?replicas=1")).unwrap();
    let redlock = RedlockConfig::from_url(read("redlock://h1,h2,h3")).unwrap();
    let postgres = PostgresConfig::from_url(read("postgres://user@h/database")).unwrap();
    let mysql = MysqlConfig::from_url(read("mysql://user@h/database")).unwrap();
    let denokv = DenoKvConfig::from_url(read("denokv://h?token=x")).unwrap();
    let etcd = EtcdConfig::from_url(read("etcd://h")).unwrap();
    let zookeeper = ZooKeeperConfig::from_url(read("zookeeper://h")).unwrap();

    let defaults: [(&str, &str, Duration); 15] = [
        ("redis", "timeout", redis.timeout),
        ("redis", "connect_timeout", redis.connect_timeout),
        ("redis", "replicas_timeout", replicated.replicas.unwrap().within),
        ("redis", "sentinel_timeout", sentinel.sentinels[0].timeout),
        ("redlock", "node_timeout", redlock.node_limit),
        ("redlock", "connect_timeout", redlock.nodes[0].connect_timeout),
        ("postgres", "timeout", postgres.timeout),
        ("postgres", "connect_timeout", postgres.connect_timeout),
        ("mysql", "timeout", mysql.timeout),
        ("mysql", "connect_timeout", mysql.connect_timeout),
        ("denokv", "timeout", denokv.timeout),
        ("etcd", "timeout", etcd.timeout),
        ("etcd", "connect_timeout", etcd.connect_timeout),
        ("zookeeper", "timeout", zookeeper.timeout),
        ("zookeeper", "connect_timeout", zookeeper.connect_timeout),
    ];

    for (page, name, default) in defaults {
        let stated = &table(page)[name];
        assert_eq!(parse_span(stated), Some(default), "docs/stores/{page}.md says {stated:?} of `{name}`");
    }
}

#[test]
fn a_builder_shows_no_password() {
    for url in ["postgres://bob:hunter2@h/db", "file:/locks?moving_to=redis://:hunter2@h", "bob hunter2"] {
        let shown = format!("{:?}", fencepost::Locks::builder(url));
        assert!(!shown.contains("hunter2"), "{shown}");
    }
}
