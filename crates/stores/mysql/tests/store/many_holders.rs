//! A row with so many holders that a client reads and writes only parts of it.

use std::assert_matches;

use fencepost_core::{
    cells::{Change, Expected},
    claim::{Claim, Claimant, Claimed, LossReason, Mode, Patience, Release, Renewal},
    error::ErrorKind,
    limits::Ttl,
};
use futures_util::future::join_all;

use super::*;

const LIMIT: u32 = 24;

on_both_servers!(o2_no_shortcut_misses_a_change_of_the_row);

async fn o2_no_shortcut_misses_a_change_of_the_row(start: Start) {
    let server = start(&[]);
    let clients = [client(&server).await, client(&server).await];
    clients_see_each_others_permits(&clients).await;
    a_copy_with_the_same_version_is_not_trusted(&server, &clients[0]).await;
    a_batch_renews_only_live_leases(&clients).await;
    a_holder_with_long_labels_is_found(&clients[0]).await;
    a_later_format_fails_only_its_own_read(&server, &clients[0]).await;
}

fn permit(lock: &str, ttl: Duration) -> Arc<Claim> {
    claim_as(lock, ttl, Mode::Permits { count: 1, of: LIMIT })
}

async fn take_permits(store: &Arc<dyn Store>, lock: &str, count: u32) -> Vec<Arc<Claim>> {
    let mut claims = Vec::new();
    for slot in 0..count {
        claims.push(permit(lock, TTL));
        assert_eq!(*granted(store, &claims[slot as usize]).await.slots, [slot]);
    }
    claims
}

async fn is_full(store: &Arc<dyn Store>, lock: &str) -> bool {
    matches!(store.claim(&permit(lock, TTL), Patience::Once).await.unwrap(), Claimed::Busy(_))
}

async fn clients_see_each_others_permits(clients: &[Arc<dyn Store>; 2]) {
    let mut held = take_permits(&clients[0], "turns", LIMIT).await;
    for turn in 0..LIMIT as usize {
        let slot = turn * 7 % held.len();
        assert_eq!(release(&clients[turn % 2], &held[slot]).await, Release::Released);
        let gone = std::mem::replace(&mut held[slot], permit("turns", TTL));
        assert_eq!(*granted(&clients[turn / 2 % 2], &held[slot]).await.slots, [slot as u32]);
        if turn % 3 == 0 {
            assert!(is_renewed(&renewed(&clients[0], &held[0]).await)); // the server writes the JSON in its own style
        }
        for store in clients {
            assert!(is_full(store, "turns").await);
            assert_eq!(store.holder(gone.name(), gone.owner()).await.unwrap(), None);
            assert_eq!(*store.holder(gone.name(), held[slot].owner()).await.unwrap().unwrap().slots, [slot as u32]);
        }
    }
}

/// After a failover that has lost changes, other ones lead to the same version.
async fn a_copy_with_the_same_version_is_not_trusted(server: &MysqlServer, store: &Arc<dyn Store>) {
    let last = LIMIT - 1;
    take_permits(store, "lost", last).await;
    let moved = format!("REPLACE(others, '\"slots\":[10]', '\"slots\":[{last}]')");
    server.sql(&format!("UPDATE fencepost_locks SET others = {moved} WHERE name = 'lost'"));
    assert_eq!(*granted(store, &permit("lost", TTL)).await.slots, [10]);
}

async fn a_batch_renews_only_live_leases([store, other]: &[Arc<dyn Store>; 2]) {
    let mut claims = take_permits(store, "batch", LIMIT - 1).await;
    _ = release(other, &claims[3]).await;
    claims.insert(5, take(store, "alone", TTL).await);
    claims.insert(7, permit("batch", ms(200)));
    granted(store, &claims[7]).await;
    tokio::time::sleep(ms(300)).await;

    let first_end = async || {
        let holders = other.inspect(Some(&name("batch"))).await.unwrap().remove(0).holders;
        assert_eq!(holders.len(), LIMIT as usize - 2);
        holders.iter().map(|holder| holder.expires_in).min()
    };
    let longer = |claim: &Arc<Claim>| Arc::new(Claim { ttl: Ttl::new(TTL * 2).unwrap(), ..(**claim).clone() });
    assert!(first_end().await <= Some(Some(TTL)));
    let answers = store.renew(&claims.iter().map(longer).collect::<Vec<_>>()).await;
    let lost: Vec<_> = answers.iter().enumerate().filter(|(_, answer)| !is_renewed(answer)).collect();
    assert_matches!(lost[..], [(3, Ok(Renewal::Lost(_))), (7, Ok(Renewal::Lost(LossReason::Expired)))]);
    assert!(first_end().await > Some(Some(TTL)));
}

async fn a_holder_with_long_labels_is_found(store: &Arc<dyn Store>) {
    let labels = vec![("note".to_owned(), "{\"owner\":".repeat(500))];
    let claimant = Arc::new(Claimant { labels, ..Claimant::here() });
    let reader = Claim { claimant, ..(*claim_as("labels", TTL, Mode::Shared)).clone() };
    granted(store, &reader).await;
    assert_eq!(store.holder(reader.name(), reader.owner()).await.unwrap().unwrap().claimant, *reader.claimant);
}

async fn a_later_format_fails_only_its_own_read(server: &MysqlServer, store: &Arc<dyn Store>) {
    let cells = store.cells().unwrap();
    let keys: Vec<_> = (0..20).map(|number| name(&number.to_string())).collect();
    for key in &keys[..19] {
        cells.change(&Change::write(key.clone(), Expected::Absent, key.as_str().as_bytes()).unwrap()).await.unwrap();
    }
    for damaged in [None, Some("9")] {
        if let Some(key) = damaged {
            server.sql(&format!(r#"UPDATE fencepost_cells SET writer = '{{"v":2}}' WHERE name = '{key}'"#));
        }
        for (key, read) in keys.iter().zip(join_all(keys.iter().map(|key| cells.read(key))).await) {
            match read {
                Ok(Some(cell)) => assert!(*cell.value == *key.as_str().as_bytes() && Some(key.as_str()) != damaged),
                Ok(None) => assert_eq!(key.as_str(), "19"),
                Err(error) => assert_eq!((error.kind(), Some(key.as_str())), (ErrorKind::Unsupported, damaged)),
            }
        }
    }

    let held = take_permits(store, "later", 2).await.remove(1);
    server.sql(r#"UPDATE fencepost_locks SET others = REPLACE(others, '"v":1', '"v":2') WHERE name = 'later'"#);
    assert_eq!(store.holder(held.name(), held.owner()).await.unwrap_err().kind(), ErrorKind::Unsupported);
}

/// Allocations stand for CPU time, which a busy machine would blur. A client needs several for each holder that it
/// parses.
#[test]
#[ignore = "needs MariaDB"]
fn a_holder_costs_its_client_no_more_among_many() {
    let server = MysqlServer::start();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let store = runtime.block_on(client(&server));
    for mode in [Mode::Permits { count: 1, of: 1000 }, Mode::Shared] {
        let cost_of_each = |holders: u64| {
            let claims: Vec<_> =
                (0..holders).map(|_| claim_as(&format!("{mode:?}/{holders}"), TTL * 10, mode)).collect();
            let one_by_one = async {
                for claim in &claims {
                    granted(&store, claim).await;
                }
                for claim in &claims {
                    assert_eq!(release(&store, claim).await, Release::Released);
                }
            };
            allocation_counter::measure(|| runtime.block_on(one_by_one)).count_total / holders
        };
        let (among_few, among_many) = (cost_of_each(30), cost_of_each(300));
        assert!(among_many < 2 * among_few, "{mode:?}: {among_few} allocations among few, {among_many} among many");
    }
}
