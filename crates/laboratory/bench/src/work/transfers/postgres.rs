//! Accounts in PostgreSQL rows.

use std::rc::Rc;

use fencepost::{
    Error,
    cell::{CompareAndSet, Edit},
    lock::Owner,
    patterns::{
        atomic::postgres::Versioned,
        update::{Found, Set, Shown},
    },
    url::StoreUrl,
};
use fencepost_postgres::internal::BarePostgres;
use tokio::sync::Mutex;
use tokio_postgres::{Client, Statement};

use super::bank::{BALANCE, Bank, Teller, conflicts, locked, teller};
use crate::{
    baseline::{
        Measuring,
        postgres::{connect, failed},
    },
    report::Way,
    target::Target,
    work::steps::broken,
};

pub(super) struct Postgres<'g> {
    target: &'g Target,
    url: String,
    server: BarePostgres,
    admin: Client,
    /// Each worker has one connection for all ways, which take turns: a server allows only 100 by default.
    workers: Mutex<Vec<Rc<Mutex<Client>>>>,
    /// `SCHEMA.TABLE`
    table: String,
}

impl<'g> Postgres<'g> {
    /// Makes the table, in the schema that the locks are in.
    pub(super) async fn open(url: &str, target: &'g Target) -> Result<Self, Error> {
        let server = BarePostgres::from_url(StoreUrl::parse(url)?)?;
        let admin = connect(&server).await?;
        let table = format!("{}.bench_{:.8}", server.config().schema, Owner::random()?.to_string());
        let make =
            format!("CREATE TABLE {table} (name text PRIMARY KEY, balance bigint NOT NULL, version bigint NOT NULL)");
        admin.batch_execute(&make).await.map_err(failed)?;
        Ok(Self { target, url: url.to_owned(), server, admin, workers: Mutex::default(), table })
    }

    async fn connection_of(&self, worker: usize) -> Result<Rc<Mutex<Client>>, Error> {
        let mut workers = self.workers.lock().await;
        while workers.len() <= worker {
            workers.push(Rc::new(Mutex::new(connect(&self.server).await?)));
        }
        Ok(workers[worker].clone())
    }
}

impl Bank for Postgres<'_> {
    fn name(&self) -> &'static str {
        "PostgreSQL"
    }

    fn ways(&self) -> &'static [Way] {
        &[Way::Bare, Way::Lock, Way::Version, Way::ForUpdate, Way::Statement]
    }

    fn fill<'a>(&'a self, accounts: &'a [String]) -> Measuring<'a, ()> {
        Box::pin(async move {
            let fill = format!("INSERT INTO {} SELECT unnest($1::text[]), $2, 0", self.table);
            self.admin.execute(&fill, &[&accounts, &BALANCE]).await.map_err(failed).map(drop)
        })
    }

    fn balances<'a>(&'a self, accounts: &'a [String]) -> Measuring<'a, Vec<i64>> {
        Box::pin(async move {
            let each = format!(
                "SELECT balance FROM {} JOIN unnest($1::text[]) WITH ORDINALITY AS wanted (name, place) USING (name) \
                 ORDER BY place",
                self.table
            );
            let rows = self.admin.query(&each, &[&accounts]).await.map_err(failed)?;
            rows.iter().map(|row| row.try_get(0)).collect::<Result<_, _>>().map_err(failed)
        })
    }

    fn teller(&self, way: Way, worker: usize) -> Measuring<'_, Box<dyn Teller>> {
        Box::pin(async move {
            let client = self.connection_of(worker).await?;
            let Self { table, .. } = self;

            Ok(match way {
                Way::Bare | Way::ForUpdate => {
                    let both = ReadThenWrite::prepare(client, table, way).await?;
                    teller(async move |from, to, amount| both.transfer(from, to, amount).await)
                }
                Way::Lock => {
                    let locks = self.target.client_of(&self.url).await?;
                    let both = ReadThenWrite::prepare(client, table, way).await?;
                    teller(async move |from, to, amount| {
                        locked(&locks, [from, to], both.transfer(from, to, amount)).await
                    })
                }
                Way::Version => {
                    let accounts = Versioned::of(table, "name", "balance", "version");
                    let accounts = accounts.prepare(&*client.lock().await).await.map_err(failed)?;
                    teller(async move |from, to, amount| {
                        by_version(&mut *client.lock().await, &accounts, from, to, amount).await
                    })
                }
                Way::Statement => {
                    let one = client.lock().await.prepare(&one_statement(table)).await.map_err(failed)?;
                    teller(async move |from, to, amount| {
                        match client.lock().await.execute(&one, &[&from, &to, &amount]).await.map_err(failed)? {
                            1 => Ok(0),
                            _ => Err(broken("a transfer came to nothing".into())),
                        }
                    })
                }
                Way::Watch | Way::CompareAndSet | Way::Script => unreachable!("{way:?} is no way in PostgreSQL"),
            })
        })
    }

    fn clear<'a>(&'a self, accounts: &'a [String]) -> Measuring<'a, ()> {
        Box::pin(async move {
            let clear = format!("DELETE FROM {} WHERE name = ANY($1)", self.table);
            self.admin.execute(&clear, &[&accounts]).await.map_err(failed).map(drop)
        })
    }

    fn tidy(&self) -> Measuring<'_, ()> {
        Box::pin(async move { self.admin.batch_execute(&format!("DROP TABLE {}", self.table)).await.map_err(failed) })
    }
}

/// Reads two rows and then writes them, in a transaction of four round trips. The lock and `FOR UPDATE` both protect
/// this same work. Without them, the default isolation level lets another transaction change the rows in between.
struct ReadThenWrite {
    client: Rc<Mutex<Client>>,
    read: Statement,
    write: Statement,
}

impl ReadThenWrite {
    async fn prepare(client: Rc<Mutex<Client>>, table: &str, way: Way) -> Result<Self, Error> {
        // Rows are locked in the order of their names, so that two transfers cannot deadlock.
        let both = "name IN ($1, $2)";
        let both_locked = format!("{both} ORDER BY name FOR UPDATE");
        let (read, written) = match way {
            Way::ForUpdate => (both_locked, both.to_owned()),
            Way::Bare => (both.to_owned(), format!("name IN (SELECT name FROM {table} WHERE {both_locked})")),
            _ => (both.to_owned(), both.to_owned()),
        };
        let read = format!("SELECT name = $1, balance FROM {table} WHERE {read}");
        let read = client.lock().await.prepare(&read).await.map_err(failed)?;
        let write = format!(
            "UPDATE {table} SET balance = CASE name WHEN $1 THEN $3::bigint ELSE $4::bigint END WHERE {written}"
        );
        let write = client.lock().await.prepare(&write).await.map_err(failed)?;
        Ok(Self { client, read, write })
    }

    async fn transfer(&self, from: &str, to: &str, amount: i64) -> Result<u32, Error> {
        let mut client = self.client.lock().await;
        let transaction = client.transaction().await.map_err(failed)?;
        let (mut left, mut sum) = (-amount, amount);
        for row in transaction.query(&self.read, &[&from, &to]).await.map_err(failed)? {
            let balance = if row.try_get(0).map_err(failed)? { &mut left } else { &mut sum };
            *balance += row.try_get::<_, i64>(1).map_err(failed)?;
        }
        transaction.execute(&self.write, &[&from, &to, &left, &sum]).await.map_err(failed)?;
        transaction.commit().await.map_err(failed).map(|()| 0)
    }
}

async fn by_version(
    client: &mut Client,
    accounts: &Versioned<Statement>,
    from: &str,
    to: &str,
    amount: i64,
) -> Result<u32, Error> {
    // In the order of their names, so that two transfers cannot deadlock.
    let (names, change) = if from < to { ([from, to], [-amount, amount]) } else { ([to, from], [amount, -amount]) };
    let mut both = BothRows { client, accounts, names };
    let moved = both.update(|old| {
        let old = old.unwrap_or_default();
        Edit::Write([old[0] + change[0], old[1] + change[1]])
    });
    conflicts(moved.await.map_err(failed)?)
}

/// Two rows as one value: both are written in one transaction, each on condition of its version.
struct BothRows<'a> {
    client: &'a mut Client,
    accounts: &'a Versioned<Statement>,
    names: [&'a str; 2],
}

impl CompareAndSet for BothRows<'_> {
    type Value = [i64; 2];
    type Seen = [Option<i64>; 2];
    type Error = tokio_postgres::Error;

    async fn read(&mut self) -> Result<Shown<[i64; 2], [Option<i64>; 2]>, tokio_postgres::Error> {
        let mut value = [0; 2];
        let mut seen = [None; 2];
        for (place, name) in self.names.iter().enumerate() {
            match self.accounts.row::<i64, _, _>(&*self.client, name).read().await? {
                Ok(found) => (value[place], seen[place]) = (found.value.unwrap_or_default(), found.seen),
                Err(refusal) => return Ok(Err(refusal)),
            }
        }
        Ok(Ok(Found { value: Some(value), seen }))
    }

    async fn set(
        &mut self,
        seen: [Option<i64>; 2],
        new: Option<&[i64; 2]>,
    ) -> Result<Set<[i64; 2], [Option<i64>; 2]>, tokio_postgres::Error> {
        let new = new.copied();
        let transaction = self.client.transaction().await?;
        for (place, name) in self.names.iter().enumerate() {
            let balance = new.map(|new| new[place]);
            let set = self.accounts.row::<i64, _, _>(&transaction, name).set(seen[place], balance.as_ref()).await?;
            if let Set::Conflict(_) = set {
                transaction.rollback().await?;
                return Ok(Set::Conflict(None));
            }
        }
        transaction.commit().await?;
        Ok(Set::Done)
    }
}

/// The statement locks both rows in the order of their names before it changes one. Otherwise two transfers could
/// deadlock.
fn one_statement(table: &str) -> String {
    format!(
        "WITH both_rows AS MATERIALIZED (SELECT name FROM {table} WHERE name IN ($1, $2) ORDER BY name FOR UPDATE), \
         taken AS (UPDATE {table} SET balance = balance - $3 \
                   WHERE name = $1 AND balance >= $3 AND (SELECT count(*) FROM both_rows) = 2 RETURNING 1) \
         UPDATE {table} SET balance = balance + $3 WHERE name = $2 AND EXISTS (SELECT FROM taken)"
    )
}
