//! Prepared statements must mean the same as their text.

use std::assert_matches;

use fencepost_core::{
    claim::{Claimed, Patience, Release},
    store::Store,
};

use super::*;

on_both_servers!(prepared_statements_keep_the_rules);

async fn prepared_statements_keep_the_rules(start: Start) {
    let server = start(&["max_prepared_stmt_count=0"]);
    warmed_up(&server.url()).await;
    server
        .sql("SET GLOBAL max_prepared_stmt_count = 100, GLOBAL init_connect = 'SET character_set_connection = latin1'");
    server.sql("CREATE USER app; GRANT ALL ON test.* TO app");
    let store = warmed_up(&server.url().replace("root@", "app@")).await;
    let privileged = warmed_up(&server.url()).await;

    let before = status(&server, "Com_stmt_execute");
    let holder = claim("이름", TTL);
    let fence = granted(&store, &holder).await.fence.unwrap();
    assert_eq!(status(&server, "Com_stmt_execute"), before + 1);
    let stored = server.sql("SELECT fence, LOWER(HEX(owner)) FROM fencepost_locks WHERE name <> 'warm'");
    assert_eq!(stored, [format!("{fence}\t{}", holder.owner())]);
    assert_matches!(privileged.claim(&claim("이름", TTL), Patience::Once).await.unwrap(), Claimed::Busy(_));

    let short = take(&store, "short", ms(100)).await;
    tokio::time::sleep(ms(200)).await;
    assert_eq!(release(&store, &short).await, Release::AlreadyExpired, "the statement's time moves on");

    server.sql("SET GLOBAL read_only = ON");
    let error = privileged.claim(&claim("warm", TTL), Patience::Once).await.unwrap_err();
    assert!(error.to_string().contains("read-only"), "{error}");
}

async fn warmed_up(url: &str) -> Arc<dyn Store> {
    let store = open(url).await.unwrap();
    for _ in 0..20 {
        passed(&store, &claim("warm", TTL)).await;
    }
    store
}
