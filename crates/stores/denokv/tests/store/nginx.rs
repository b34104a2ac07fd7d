//! The store behind nginx, which by default replaces the header `Date` and buffers watches.

use std::sync::Arc;

use fencepost_core::{
    cells::{Change, Expected},
    claim::{Claimed, Patience},
    diagnosis::Severity,
};
use fencepost_servers::{DenoKvServer, Nginx, WallClock};

use super::{SOON, TTL, claim, ms, name, open, queue, release, says, take, within};

fn pass_to(server: &DenoKvServer) -> String {
    format!("location / {{ proxy_pass http://{}; }}", server.address())
}

fn url(nginx: &Nginx, path: &str, server: &DenoKvServer) -> String {
    format!("denokv://{}{path}?token={}", nginx.address(), server.token())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Deno KV"]
async fn t2_a_proxys_clock_ends_no_lease() {
    let server = DenoKvServer::start();
    let clock = Arc::new(WallClock::new().unwrap());
    let nginx = Nginx::start(&format!("proxy_http_version 1.1; {}", pass_to(&server)), Some(&clock));
    let direct = open(&server.url()).await.unwrap();
    let proxied = open(&url(&nginx, "", &server)).await.unwrap();
    for (skew, holder, rival) in [(100, &direct, &proxied), (-100, &proxied, &direct)] {
        clock.stand_apart(skew).unwrap();
        let lock = skew.to_string();
        take(holder, &lock, TTL).await;
        // The second claim sees what the first one has made of the lease.
        for _ in 0..2 {
            let claimed = rival.claim(&claim(&lock, TTL), Patience::Queue).await.unwrap();
            assert!(matches!(claimed, Claimed::Queued(_)), "{skew}: {claimed:?}");
        }
        says(&proxied.diagnose().await.unwrap(), "proxy", Severity::Risk, "proxy_pass_header Date");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Deno KV"]
async fn the_documented_settings_pass_the_doctor() {
    let server = DenoKvServer::start();
    let page = include_str!("../../../../../docs/stores/denokv.md");
    let settings: String = page.split('`').filter(|code| code.starts_with("proxy_") && code.ends_with(';')).collect();
    let clock = Arc::new(WallClock::new().unwrap());
    clock.stand_apart(100).unwrap();
    let nginx = Nginx::start(&(settings + &pass_to(&server)), Some(&clock));
    let findings = open(&url(&nginx, "", &server)).await.unwrap().diagnose().await.unwrap();
    assert!(findings.iter().all(|finding| finding.severity == Severity::Ok), "{findings:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Deno KV"]
async fn w1_waiters_poll_while_a_proxy_buffers_their_watch() {
    let server = DenoKvServer::start();
    let nginx = Nginx::start(&format!("proxy_http_version 1.0; {}", pass_to(&server)), None);
    let url = url(&nginx, "", &server);
    let direct = open(&server.url()).await.unwrap();
    let proxied = open(&format!("{url}&timeout=1m")).await.unwrap();
    let holder = take(&direct, "x", TTL).await;
    let turn = queue(&proxied, &claim("x", TTL)).await;
    let change = Change::write(name("cell"), Expected::Absent, *b"x").unwrap();
    let mut changed = proxied.cells().unwrap().changed(&change.key, None);
    assert!(tokio::time::timeout(ms(500), &mut changed).await.is_err());
    _ = release(&direct, &holder).await;
    direct.cells().unwrap().change(&change).await.unwrap();
    within(SOON, "the turn comes", turn).await.unwrap().unwrap();
    within(SOON, "the change shows", changed).await.unwrap();
    says(&open(&url).await.unwrap().diagnose().await.unwrap(), "watch", Severity::Risk, "proxy_http_version 1.1");
}

/// Here nginx plays a service that describes the database itself, and routes the data requests to the server.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Deno KV"]
async fn the_metadata_exchange_follows_the_specification() {
    let server = DenoKvServer::start();
    let directory = tempfile::tempdir().unwrap();
    let revoked = directory.path().join("revoked");
    let metadata = serde_json::json!({
        "version": 3,
        "databaseId": "00000000-0000-0000-0000-000000000001",
        "endpoints": [{ "url": "data", "consistency": "strong" }],
        "token": server.token(),
        "expiresAt": "2001-01-01T00:00:00Z",
    });

    let directives = format!(
        "if ($http_user_agent !~ ^fencepost/) {{ return 400; }}
         location /old {{ return 307 /new/connect; }}
         location /circle {{ return 308 /circle?key=hunter2; }}
         location /new/connect {{ if (-f {}) {{ return 401; }} return 200 '{metadata}'; }}
         location /new/data/ {{
             proxy_pass http://{}/v2/; proxy_http_version 1.1;
             proxy_set_header x-denokv-database-id 00000000-0000-0000-0000-000000000000;
         }}",
        revoked.display(),
        server.address(),
    );
    let nginx = Nginx::start(&directives, None);
    let store = open(&url(&nginx, "/old", &server)).await.unwrap();
    take(&store, "x", TTL).await;
    says(&store.diagnose().await.unwrap(), "proxy", Severity::Unseen, "`Date`");
    std::fs::write(revoked, "").unwrap();
    store.inspect(None).await.expect_err("the metadata has expired, so the client asks again");

    let error = open(&url(&nginx, "/circle", &server)).await.unwrap_err().to_string();
    assert!(error.contains("/circle") && !error.contains("hunter2"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Deno KV, nginx"]
async fn the_token_follows_no_redirect_to_another_origin() {
    let server = DenoKvServer::start();
    let target = format!("http://{}/", server.address());
    let nginx = Nginx::start(&format!("return 307 {target};"), None);
    let error = open(&url(&nginx, "", &server)).await.unwrap_err().to_string();
    assert!(error.contains(&target), "{error}");
}
