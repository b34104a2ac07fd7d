use std::time::Duration;

use fencepost_core::{name::LockName, url::StoreUrl};
use fencepost_servers::{
    PostgresServer, Rows, Shared,
    set_up::{self, SetUp},
};

use super::{Tenancy, hosted::Hosted};
use crate::site::{DoesNotApply, Site, Tampering, Verdict};

const DATABASE: &str = "postgres";

/// A namespace in a database with Fencepost's tables.
#[derive(Debug)]
pub struct PostgresSite {
    server: Tenancy<PostgresServer>,
}

/// A fresh namespace, for leases.
pub async fn postgres() -> PostgresSite {
    site(&set_up::POSTGRES).await
}

/// The same, for locks that are held as long as a session lives.
pub async fn postgres_session() -> PostgresSite {
    site(&set_up::POSTGRES_SESSION).await
}

async fn site(set_up: &'static SetUp) -> PostgresSite {
    static SHARED: Shared<PostgresServer> = Shared::new();
    let prepare = |server: &PostgresServer| {
        let script = StoreUrl::parse(&server.url(DATABASE)).and_then(fencepost_postgres::script).expect("a URL");
        server.sql(DATABASE, &script);
        server.sql(DATABASE, "CREATE ROLE mallory LOGIN");
    };
    PostgresSite { server: Tenancy::of(set_up, &SHARED, prepare).await }
}

impl PostgresSite {
    fn sql(&self, text: &str) -> Rows {
        self.server.sql(DATABASE, text)
    }
}

impl Hosted for PostgresSite {
    type Servers = PostgresServer;

    fn tenancy(&self) -> &Tenancy<PostgresServer> {
        &self.server
    }

    async fn change(&self, how: Tampering<'_>) -> Verdict {
        let of = |name: &LockName| format!("WHERE namespace = '{}' AND name = '{name}'", self.server.namespace);
        match how {
            Tampering::Delete(name) => drop(self.sql(&format!("DELETE FROM fencepost.locks {}", of(name)))),
            Tampering::MakePermanent(_) if !self.capabilities().expires => {
                return Err(DoesNotApply("grants do not expire on this store"));
            }
            Tampering::MakePermanent(name) => {
                self.sql(&format!("UPDATE fencepost.locks SET expires_at = 'infinity' {}", of(name)));
            }
            Tampering::CorruptFence(name) => {
                self.sql("ALTER TABLE fencepost.locks ALTER fence DROP NOT NULL");
                self.sql(&format!("UPDATE fencepost.locks SET fence = NULL {}", of(name)));
            }
            // A listener is known by its advisory lock.
            Tampering::CutMessages => {
                let listening = "classid = 'fencepost.locks'::regclass AND objsubid = 2 AND database = \
                                     (SELECT oid FROM pg_database WHERE datname = current_database())";
                let cut = format!("SELECT pg_terminate_backend(pid) FROM pg_locks WHERE {listening}");
                // A waiter has its place before its client listens.
                while self.sql(&cut).is_empty() {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            }
            Tampering::PlantForeign(name) => {
                self.sql(&format!(
                    "INSERT INTO fencepost.locks (namespace, name, fence, owner) VALUES ('{}', '{name}', 1, 'foreign') \
                     ON CONFLICT (namespace, name) DO UPDATE SET owner = excluded.owner",
                    self.server.namespace
                ));
            }
            Tampering::PlantWrongType(_) => return Err(DoesNotApply("columns have one type of content")),
            Tampering::FlushScripts => return Err(DoesNotApply("the store's functions are part of its schema")),
        }

        Ok(())
    }

    fn records(&self) -> Option<Vec<String>> {
        let rows = self.sql(
            "SELECT namespace || ': ' || name || ' is held' FROM fencepost.locks AS l WHERE fencepost.is_held(l) \
             UNION ALL SELECT namespace || ': ' || name || ' is waited for' FROM fencepost.claims",
        );
        Some(rows.into_iter().flatten().flatten().collect())
    }

    fn count_connections(&self) -> usize {
        let count = "SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'fencepost %'";
        self.server.value(DATABASE, count).parse().expect("a number")
    }
}
