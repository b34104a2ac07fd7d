//! The removal of expired cells.

use std::assert_matches;

use fencepost_core::{
    cells::{Change, Changed, Expected},
    pruning::Pruning,
};

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ZooKeeper"]
async fn clients_remove_expired_cells_and_nothing_else() {
    let place = Place::new();
    let store = place.store().await;
    let write = async |key: &str, ttl: Option<Duration>| {
        let change = Change::write(name(key), Expected::Absent, *b"1").unwrap();
        let change = Change { ttl: ttl.map(|ttl| Ttl::new(ttl).unwrap()), ..change };
        assert_matches!(store.cells().unwrap().change(&change).await.unwrap(), Changed::Done(_));
    };
    write("lasting", None).await;
    write("long", Some(LONG * 10)).await;
    place.admin.create(&place.lock("%cells/foreign"), b"x").unwrap();

    for number in 0..10 {
        write(&format!("old-{number}"), Some(ms(10))).await;
    }

    let mut written = 0;
    eventually(LONG, "expired cells go", async || {
        written += 1;
        write(&format!("new-{written}"), Some(ms(10))).await;
        !place.nodes("%cells").iter().any(|cell| cell.starts_with("old-"))
    })
    .await;
    write("last", Some(ms(10))).await;
    tokio::time::sleep(ms(50)).await;
    store.prune(&Pruning::new(Duration::ZERO)).await.unwrap();

    let mut others = place.nodes("%cells");
    others.sort();
    assert_eq!(others, ["foreign", "lasting", "long"]);
}
