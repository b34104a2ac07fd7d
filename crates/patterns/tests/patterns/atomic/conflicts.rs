//! Updates in Redis while another client writes the same keys.

use std::assert_matches;

use fencepost_patterns::{
    atomic::{
        Refusal,
        redis::{Scripted, Values, Watching},
    },
    update::{CompareAndSet, Edit, Set, Update},
};
use fencepost_servers::{RedisServer, Reply};

use super::number_in;
use crate::fenced::connection;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn an_update_counts_its_conflicts_leaves_and_removes() {
    let server = RedisServer::start();
    let mut redis = connection(&server.url()).await;
    let mut watching = Watching::open(&redis::Client::open(server.url()).unwrap()).await.unwrap();
    let value = |text: &str| vec![Some(text.as_bytes().to_vec())];

    for round in 0..2 {
        // Another client writes first, twice.
        let mut others = 2;
        let edit = |old: Values| {
            if others > 0 {
                server.command(&["SET", "x", &format!("another's {round} {others}")]);
                others -= 1;
            }
            assert!(old[0].is_some() || round == 0);
            Edit::Write(value("ours"))
        };

        let updated = match round {
            0 => Scripted::on(&mut redis).update(&["x"], edit).await.unwrap(),
            _ => watching.update(&["x"], edit).await.unwrap(),
        };
        assert_eq!(updated, Update::Written { value: value("ours"), conflicts: 2 });
        assert_eq!(server.command(&["GET", "x"]), Reply::Text("ours".into()));
    }

    server.command(&["EXPIRE", "x", "1000"]);
    let left = Scripted::on(&mut redis).update(&["x"], |_| Edit::Leave).await.unwrap();
    assert_eq!((left, watching.update(&["x"], |_| Edit::Leave).await.unwrap()), (Update::Left, Update::Left));
    watching.update(&["x"], |_| Edit::Write(value("again"))).await.unwrap().into_result().unwrap();
    assert_matches!(server.command(&["TTL", "x"]), Reply::Number(1..), "its life goes on as it was");

    for _ in 0..2 {
        watching.update(&["x"], |_| Edit::Write(vec![None])).await.unwrap().into_result().unwrap();
        assert_eq!(server.command(&["GET", "x"]), Reply::Nil);
        let none = Scripted::on(&mut redis).update(&["x"], Edit::Write).await.unwrap();
        assert_eq!(none, Update::Written { value: vec![None], conflicts: 0 });
    }

    // All keys or none: another client changes the second one, twice.
    server.command(&["MSET", "x", "ours", "y", "0"]);

    for round in 0..2 {
        let mut others = 2;
        let edit = |old: Values| {
            assert_eq!(old[..1], value("ours"), "half of a change was made");
            if others == 0 {
                return Edit::Leave;
            }
            others -= 1;
            server.command(&["INCR", "y"]);
            Edit::Write([value("half"), value("half")].concat())
        };

        let left = match round {
            0 => Scripted::on(&mut redis).update(&["x", "y"], edit).await.unwrap(),
            _ => watching.update(&["x", "y"], edit).await.unwrap(),
        };
        assert_eq!(left, Update::Left);
    }

    // Another client writes first each time.
    let mut tries = 0;
    let mut beaten = |old: Option<Vec<u8>>| {
        tries += 1;
        server.command(&["SET", "x", &tries.to_string()]);
        Edit::Write(old.unwrap_or_default())
    };
    let scripted = Scripted::on(&mut redis).key("x").update_within(3, &mut beaten).await.unwrap();
    assert_eq!(scripted, Update::Contended { conflicts: 3 });

    let watched = watching.key("x").update_within(1, &mut beaten).await.unwrap();
    assert_eq!(watched.written(), Err(Refusal::Contended { conflicts: 1 }));
    assert_eq!((tries, number_in(&server, "x")), (4, 4), "one try for each conflict, and nothing of ours is there");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_write_compares_what_was_seen_whatever_the_connection_has_watched_since() {
    let server = RedisServer::start();
    let mut watching = Watching::open(&redis::Client::open(server.url()).unwrap()).await.unwrap();
    let a = watching.key("a").read().await.unwrap().unwrap();
    let b = watching.key("b").read().await.unwrap().unwrap();
    server.command(&["SET", "a", "another's"]);
    let ours = b"ours".to_vec();
    assert_matches!(watching.key("a").set(a.seen, Some(&ours)).await.unwrap(), Set::Conflict(_));
    assert_matches!(watching.key("b").set(b.seen, Some(&ours)).await.unwrap(), Set::Done);
    let absent = watching.key("c").read().await.unwrap().unwrap();
    watching.key("b").read().await.unwrap().unwrap();
    server.command(&["RPUSH", "c", "another's"]);
    for _ in 0..2 {
        assert_matches!(watching.key("c").set(absent.seen.clone(), Some(&ours)).await.unwrap(), Set::Conflict(_));
    }
    assert_eq!(watching.update(&["a", "a"], Edit::Write).await.unwrap(), Update::Refused(Refusal::SameAccount));
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn watching_connects_again_and_repeats_no_write() {
    let server = RedisServer::start();
    let mut watching = Watching::open(&redis::Client::open(server.url()).unwrap()).await.unwrap();
    let append = |old: Option<Vec<u8>>| Edit::Write([old.unwrap_or_default(), b"1".to_vec()].concat());
    server.kill();
    server.launch();
    watching.key("x").update(append).await.unwrap().into_result().unwrap();

    // The client cannot know whether this write has arrived.
    let cut_off = |old| {
        server.command(&["CLIENT", "KILL", "TYPE", "normal"]);
        append(old)
    };
    watching.key("x").update_within(2, cut_off).await.unwrap_err();
    assert_eq!(number_in(&server, "x"), 1);

    watching.key("x").update(append).await.unwrap().into_result().unwrap();
    assert_eq!(number_in(&server, "x"), 11);
}
