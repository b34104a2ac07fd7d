//! Two instances of the shop keep exact totals while clients hang up, an instance freezes, and the store restarts.

mod cluster;

use std::time::Duration;

use cluster::{Cluster, Instance};
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

#[tokio::test(flavor = "multi_thread")]
async fn a_hundred_clients_that_hang_up_and_retry_cause_a_hundred_charges() {
    let (cluster, instances) = start().await;

    for number in 0..100 {
        let key = number.to_string();
        let first = instances[number % 2].pay(&key);
        let charge = cluster.next_charge().await;
        assert_eq!(charge.key, format!("payments/1/{key}"));
        drop(first);

        let retry = instances[number / 2 % 2].pay(&key);
        sleep(Duration::from_millis(20)).await; // the provider is slower than the client
        let _ = charge.receipt.send(format!("receipt {key}"));
        assert_eq!(cluster.without_charge(retry).await, (200, format!("receipt {key}")));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_gets_the_seat_of_a_sale_whose_client_has_hung_up_during_the_commit() {
    let (cluster, [first, second]) = start().await;
    cluster.close_gate("AFTER INSERT ON sales INITIALLY DEFERRED");
    let sale = first.order("41c7", 1, "ada");
    cluster.wait_at_gate();
    assert_eq!(second.order("41c7", 2, "ada").status().await, 409);
    drop(sale);
    cluster.open_gate();

    assert_eq!(second.order("41c7", 1, "ada").response().await, (200, r#"{"seat":100}"#.to_owned()));
    assert_eq!(second.order("41c7", 2, "ada").status().await, 422);
    assert_eq!(second.order("41c7", 1, "bob").response().await, (200, r#"{"seat":99}"#.to_owned()));
    assert_sold(&cluster, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn more_orders_at_once_than_the_pool_has_connections_each_get_one_seat() {
    let (cluster, instances) = start().await;

    let order = |number: usize| instances[number % 2].order("41c7", 1, &(number / 2).to_string());
    let orders: Vec<_> = (0..60).map(order).collect();
    for (number, first) in orders.into_iter().enumerate() {
        // A slow machine can use up the wait for the lock.
        let status = first.status().await;
        assert!(matches!(status, 200 | 503), "{number}: {status}");
    }
    for number in 0..60 {
        assert_eq!(order(number).status().await, 200);
    }
    assert_sold(&cluster, 30);
}

#[tokio::test(flavor = "multi_thread")]
async fn totals_are_exact_after_hang_ups_and_restarts_of_the_store() {
    let (cluster, instances) = start().await;

    for round in 0..12 {
        let requests = (0..12).map(|client| {
            let buyer = format!("{round}-{client}");
            let instance = &instances[client % 2];
            let sale = instance.sell(1, &buyer);
            let transfer = instance.transfer(1 + client % 2, 2 - client % 2, client);
            let patience = Duration::from_millis(if client % 3 == 0 { 5 + round * 5 } else { 60_000 });
            (buyer, tokio::spawn(timeout(patience, async { (sale.status().await, transfer.status().await) })))
        });
        let requests: Vec<_> = requests.collect();
        if round % 4 == 1 {
            sleep(Duration::from_millis(30)).await;
            cluster.restart_store();
        }

        for (buyer, request) in requests {
            let Ok((sale, transfer)) = request.await.unwrap() else { continue };
            assert!(matches!((sale, tickets_of(&cluster, &buyer)), (200, 1) | (409 | 503, 0)), "{buyer}: {sale}");
            assert!(matches!(transfer, 200 | 409 | 503), "{transfer}");
        }
    }

    for number in 0..=100 {
        if buy(&instances[number % 2], 1, &format!("late-{number}")).await == 409 {
            break;
        }
    }
    assert_sold(&cluster, 100);
    assert_eq!(cluster.number("SELECT sum(balance) FROM accounts WHERE balance >= 0"), 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sale_that_loses_its_lock_during_the_commit_succeeds() {
    let (cluster, [_leader, seller]) = start().await;
    cluster.close_gate("AFTER INSERT ON sales INITIALLY DEFERRED");
    let sale = seller.sell(1, "ada");
    cluster.wait_at_gate();

    cluster.restart_store();
    seller.wait_for_metric("fencepost_lost_total", "shows/").await;
    cluster.open_gate();

    assert_eq!(sale.status().await, 200);
    assert_sold(&cluster, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_that_freezes_after_its_read_sells_no_seat_twice() {
    let (cluster, [frozen, healthy]) = start().await;
    cluster.close_gate("BEFORE UPDATE OF free_seats ON shows");
    let late = frozen.sell(1, "ada");
    cluster.wait_at_gate();
    frozen.signal(Signal::STOP);

    assert_eq!(buy(&healthy, 1, "bob").await, 200);
    cluster.open_gate();
    frozen.signal(Signal::CONT);

    assert_eq!(late.status().await, 503);
    assert_sold(&cluster, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_that_freezes_after_its_write_blocks_only_its_show() {
    let (cluster, [frozen, healthy]) = start().await;
    // The next holder would wait for this key without a limit, if the sale had not locked the show first.
    cluster.postgres.sql("postgres", "CREATE UNIQUE INDEX ON sales (show, seat)");
    cluster.close_gate("AFTER INSERT ON sales");
    let late = frozen.sell(1, "ada");
    cluster.wait_at_gate();
    frozen.signal(Signal::STOP);
    cluster.restart_store(); // ends its lease
    assert_eq!(buy(&healthy, 2, "bob").await, 200);

    // More clients give up than the pool has connections.
    for client in 0..13 {
        let sale = timeout(Duration::from_millis(300), healthy.sell(1, &client.to_string()).status()).await;
        assert_ne!(sale, Ok(200));
    }
    assert_eq!(healthy.sell(2, "cy").status().await, 200);

    // The frozen transaction is idle from now on, so the server ends it.
    cluster.open_gate();
    assert_eq!(buy(&healthy, 1, "dee").await, 200);
    frozen.signal(Signal::CONT);

    assert!(matches!(late.status().await, 500 | 503));
    assert_sold(&cluster, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_finishes_the_job_and_a_payment_and_passes_the_lead_on() {
    let cluster = Cluster::start().await;
    let old = cluster.start_instance();
    cluster.close_gate("AFTER INSERT ON reports");
    cluster.wait_at_gate();
    sell_and_mail(&cluster, &old, &old).await;
    let new = cluster.start_instance();
    cluster.wait_for_candidate().await;
    sell_and_mail(&cluster, &new, &old).await;

    let payment = old.pay("8e03");
    let charge = cluster.next_charge().await;
    drop(payment);
    old.signal(Signal::TERM);
    sell_and_mail(&cluster, &new, &new).await;

    // The old instance still has the job's lock, so no later run has begun.
    sleep(Duration::from_secs(1)).await;
    assert_eq!(cluster.number("SELECT last_value FROM arrivals"), 1);
    cluster.open_gate();
    cluster.postgres.wait_for("SELECT last_value > 1 FROM arrivals");

    charge.receipt.send("receipt".to_owned()).unwrap();
    old.wait_for_success();
    assert_eq!(cluster.without_charge(new.pay("8e03")).await, (200, "receipt".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_instances_share_the_rate_limit_and_the_ticks() {
    let (cluster, instances) = start().await;

    for (number, status) in [200, 200, 200, 200, 200, 429, 429].into_iter().enumerate() {
        assert_eq!(instances[number % 2].sell(1, "ada").status().await, status);
    }
    assert_sold(&cluster, 5);

    cluster.postgres.wait_for("SELECT count(*) >= 4 FROM reports");
    assert_eq!(cluster.number("SELECT count(*) - count(DISTINCT tick) FROM reports"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_request_changes_nothing() {
    let cluster = Cluster::start().await;
    let shop = cluster.start_instance();

    assert_eq!(shop.sell(7, "ada").status().await, 404);
    assert_eq!(shop.order("", 1, "ada").status().await, 400);
    assert_eq!(shop.order(&"x".repeat(600), 1, "ada").status().await, 400);
    assert_eq!(shop.transfer(1, 7, 10).status().await, 404);
    assert_eq!(shop.transfer(1, 2, 101).status().await, 409);
    assert_eq!(cluster.without_charge(shop.pay("")).await.0, 400);
    assert_eq!(cluster.without_charge(shop.pay(&"x".repeat(600))).await.0, 400);

    assert_eq!(shop.transfer(1, 2, 100).status().await, 200);
    assert_eq!(cluster.number("SELECT balance FROM accounts WHERE id = 2"), 200);
    assert_sold(&cluster, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instance_starts_behind_a_stalled_writer_and_is_ready_until_the_store_stops() {
    let cluster = Cluster::start().await;
    let first = cluster.start_instance();
    cluster.close_gate("AFTER INSERT ON sales");
    let _stalled = first.sell(1, "ada");
    cluster.wait_at_gate();

    let second = cluster.start_instance();
    wait_for_response(&second, "ready", "").await;
    cluster.stop_store();
    assert_eq!(timeout(Duration::from_secs(5), second.get("ready").status()).await, Ok(503));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_refill_of_the_cache_outlives_its_callers() {
    let (cluster, instances) = start().await;
    assert_eq!(buy(&instances[0], 1, "ada").await, 200);

    // The source is slower than all callers.
    let pool = sqlx::PgPool::connect(&cluster.postgres.url("postgres")).await.unwrap();
    let mut blocker = pool.begin().await.unwrap();
    sqlx::query("LOCK sales").execute(&mut *blocker).await.unwrap();
    for caller in 0..20 {
        assert_eq!(instances[caller % 2].get("sold").status().await, 503);
    }
    let refills =
        "SELECT count(*) FROM pg_stat_activity WHERE query = 'SELECT count(*) FROM sales' AND state = 'active'";
    cluster.postgres.wait_for(&format!("SELECT ({refills}) = 1"));

    blocker.rollback().await.unwrap();
    wait_for_response(&instances[1], "sold", "1").await;
}

async fn wait_for_response(instance: &Instance, route: &str, body: &str) {
    let answered = async {
        while instance.get(route).response().await != (200, body.to_owned()) {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(60), answered).await.expect(route);
}

async fn start() -> (Cluster, [Instance; 2]) {
    let cluster = Cluster::start().await;
    let instances = [cluster.start_instance(), cluster.start_instance()];
    (cluster, instances)
}

/// Tries again after each 503, under a new name because of the rate limit.
async fn buy(instance: &Instance, show: usize, buyer: &str) -> u16 {
    for attempt in 0..100 {
        match instance.sell(show, &format!("{buyer}-{attempt}")).status().await {
            503 => sleep(Duration::from_millis(200)).await,
            status => return status,
        }
    }
    panic!("the shop stays unavailable");
}

async fn sell_and_mail(cluster: &Cluster, seller: &Instance, leader: &Instance) {
    assert_eq!(buy(seller, 1, "ada").await, 200);
    cluster.postgres.wait_for("SELECT bool_and(mailed_by IS NOT NULL) FROM sales");
    assert_eq!(cluster.postgres.value("postgres", "SELECT mailed_by FROM sales ORDER BY seat"), leader.address);
}

fn tickets_of(cluster: &Cluster, buyer: &str) -> usize {
    cluster.number(&format!("SELECT count(*) FROM sales WHERE buyer = '{buyer}'"))
}

#[track_caller]
fn assert_sold(cluster: &Cluster, seats: usize) {
    assert_eq!(cluster.number("SELECT count(*) FROM sales"), seats);
    assert_eq!(cluster.number("SELECT count(DISTINCT (show, seat)) FROM sales"), seats);
    assert_eq!(cluster.number("SELECT sum(100 - free_seats) FROM shows"), seats);
}
