//! Hosts of different releases that fence the same table, each at its start.

use fencepost_postgres::fenced::{FencedTable, StrictTable};
use fencepost_servers::PostgresServer;

use super::{ORDERS, PARTITIONS};

/// What the program of 0.3.0 has installed for the tables of the test below.
const SOURCES_OF_0_3_0: &str = "\
    fencepost_add_fence 14493fd8b8eb9afa07a13445d7811402 \
    fencepost_advance 95a8364d7a36abab1ba82d4f7cf0712a \
    fencepost_advance_rows 80dcafe771e5a0a812350da449c70034 \
    fencepost_begin_work 2185533904b48d33b0d51f9388d385ee \
    fencepost_bypass_fence 7a71e1e06ce53398c322089dbaafebef \
    fencepost_check_rows 0c9142c5620fa84fa4433e1e1c3b2f16 \
    fencepost_deleted_items 76712ec5b448d9c39c8e40425a0a0537 \
    fencepost_deleted_orders 146a30eb0a032a4ba854351c6346ead2 \
    fencepost_describe_rows fb76187f0342b7fd61df3d01da9f3a01 \
    fencepost_judge_rows d1e22cf18a6fa3acccd3b71a9a42f9f8 \
    fencepost_own_rows 29902707688b3c5464984520fc38698e \
    fencepost_read_rows b6e2976f26c12b9748b75f0d3f913fd6 \
    fencepost_set_fence 8f36ccbefb905cf7aa30718527c1dc4d \
    fencepost_visit_rows b6e2976f26c12b9748b75f0d3f913fd6";
const SOURCES: &str = "\
    SELECT string_agg(proname || ' ' || md5(prosrc), ' ' ORDER BY proname) FROM pg_proc WHERE proname LIKE 'fencepost%'";

fn install(server: &PostgresServer, table: &StrictTable) -> Result<(), String> {
    server.try_sql("postgres", &table.install_statements().join(";")).map(drop)
}

fn table(name: &str) -> StrictTable {
    FencedTable::new(name).unwrap().strict()
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_functions_have_the_sources_of_0_3_0() {
    let server = PostgresServer::start();
    server.sql("postgres", &format!(r#"{PARTITIONS}; CREATE TABLE items ("a@b%" date PRIMARY KEY)"#));
    install(&server, &table("orders")).unwrap();
    install(&server, &table("items").lock("@fence@/{a@b%}").unwrap()).unwrap();
    assert_eq!(
        server.value("postgres", SOURCES),
        SOURCES_OF_0_3_0,
        "hosts of 0.3.0 would undo this change, even of a comment; src/fenced/strict.rs says how to change a function"
    );
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_functions_of_a_newer_release_stay() {
    let server = PostgresServer::start();
    server.sql("postgres", &format!("{ORDERS}; CREATE TABLE items (id int PRIMARY KEY)"));
    let orders = table("orders").lock("orders/{id}").unwrap();
    install(&server, &orders).unwrap();
    server.sql(
        "postgres",
        r"UPDATE pg_proc SET prosrc = E'-- Revision 2\n' || prosrc WHERE proname LIKE 'fencepost%';
          CREATE FUNCTION fencepost_check_rows_v2() RETURNS void LANGUAGE plpgsql AS 'BEGIN END'",
    );
    let newer = server.value("postgres", SOURCES);

    install(&server, &orders).unwrap();
    install(&server, &table("orders")).unwrap();
    install(&server, &table("items")).unwrap();
    server.sql("postgres", &table("items").removal_statements().join(";"));
    assert_eq!(server.value("postgres", SOURCES), newer);

    // A success would say that the table has what the caller has asked for.
    let other_column = FencedTable::new("orders").unwrap().column("other").unwrap().strict();
    for (change, request) in [
        ("", table("orders").lock("other/{id}").unwrap()),
        ("", table("orders").without_lock()),
        ("ALTER TABLE orders ADD other bigint", other_column),
        ("CREATE TABLE child () INHERITS (orders)", orders),
    ] {
        server.sql("postgres", change);
        let refusal = install(&server, &request).unwrap_err();
        assert!(refusal.contains("a newer release of Fencepost has fenced it"), "{refusal}");
    }
}
