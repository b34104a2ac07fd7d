//! Accounts in Redis keys.

use fencepost::{
    Error,
    cell::Edit,
    patterns::atomic::redis::{Amounts, Scripted, Values, Watching},
    url::StoreUrl,
};
use fencepost_redis::internal::RedisConfig;
use redis::{aio::MultiplexedConnection, cmd};

use super::bank::{BALANCE, Bank, Teller, conflicts, locked, teller};
use crate::{
    baseline::{
        Measuring,
        redis::connection::{connect, failed},
    },
    report::Way,
    target::Target,
    work::steps::broken,
};

pub(super) struct Redis<'g> {
    target: &'g Target,
    url: String,
    config: RedisConfig,
    admin: MultiplexedConnection,
}

impl<'g> Redis<'g> {
    pub(super) async fn open(url: &str, target: &'g Target) -> Result<Self, Error> {
        let mut store = StoreUrl::parse(url)?;
        store.take("fence"); // the accounts have none
        let config = RedisConfig::from_url(store)?;
        Ok(Self { target, url: url.to_owned(), admin: connect(&config).await.map_err(failed)?, config })
    }
}

impl Bank for Redis<'_> {
    fn name(&self) -> &'static str {
        "Redis"
    }

    fn ways(&self) -> &'static [Way] {
        &[Way::Bare, Way::Lock, Way::Watch, Way::CompareAndSet, Way::Script]
    }

    fn fill<'a>(&'a self, accounts: &'a [String]) -> Measuring<'a, ()> {
        Box::pin(async move {
            let mut fill = cmd("MSET");
            for account in accounts {
                fill.arg(account).arg(BALANCE);
            }
            fill.query_async(&mut self.admin.clone()).await.map_err(failed)
        })
    }

    fn balances<'a>(&'a self, accounts: &'a [String]) -> Measuring<'a, Vec<i64>> {
        Box::pin(async move { cmd("MGET").arg(accounts).query_async(&mut self.admin.clone()).await.map_err(failed) })
    }

    fn teller(&self, way: Way, _: usize) -> Measuring<'_, Box<dyn Teller>> {
        Box::pin(async move {
            let mut connection = connect(&self.config).await.map_err(failed)?;
            Ok(match way {
                Way::Bare => teller(async move |from, to, amount| bare(&mut connection, from, to, amount).await),
                Way::Lock => {
                    let locks = self.target.client_of(&self.url).await?;
                    teller(async move |from, to, amount| {
                        locked(&locks, [from, to], bare(&mut connection, from, to, amount)).await
                    })
                }
                Way::Watch => {
                    let mut watching = Watching::over_unshared_connection(connection);
                    teller(async move |from, to, amount| {
                        conflicts(watching.update(&[from, to], moved(amount)).await.map_err(failed)?)
                    })
                }
                Way::CompareAndSet => teller(async move |from, to, amount| {
                    conflicts(Scripted::on(&mut connection).update(&[from, to], moved(amount)).await.map_err(failed)?)
                }),
                Way::Script => teller(async move |from, to, amount| {
                    let moved = Amounts::on(&mut connection).transfer(from, to, amount).await.map_err(failed)?;
                    moved.map(|_| 0).map_err(|refusal| broken(refusal.to_string()))
                }),
                Way::Version | Way::ForUpdate | Way::Statement => unreachable!("{way:?} is no way in Redis"),
            })
        })
    }

    fn clear<'a>(&'a self, accounts: &'a [String]) -> Measuring<'a, ()> {
        Box::pin(async move { cmd("DEL").arg(accounts).query_async(&mut self.admin.clone()).await.map_err(failed) })
    }

    fn tidy(&self) -> Measuring<'_, ()> {
        Box::pin(std::future::ready(Ok(())))
    }
}

async fn bare(connection: &mut MultiplexedConnection, from: &str, to: &str, amount: i64) -> Result<u32, Error> {
    let (has, gets): (i64, i64) = cmd("MGET").arg(&[from, to]).query_async(connection).await.map_err(failed)?;
    let mut write = cmd("MSET");
    write.arg(from).arg(has - amount).arg(to).arg(gets + amount);
    let () = write.query_async(connection).await.map_err(failed)?;
    Ok(0)
}

fn moved(amount: i64) -> impl FnMut(Values) -> Edit<Values> + Send {
    move |old| {
        let number = |place: usize| -> i64 {
            let text = old.get(place).and_then(|value| std::str::from_utf8(value.as_deref()?).ok());
            text.and_then(|text| text.parse().ok()).unwrap_or_default()
        };
        let text = |number: i64| Some(number.to_string().into_bytes());
        Edit::Write(vec![text(number(0) - amount), text(number(1) + amount)])
    }
}
