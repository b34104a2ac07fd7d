//! R1 on a slow link: however much a client reads, it keeps its leases.

use std::{sync::Arc, time::Duration};

use fencepost::{Efficiency, Locks};
use fencepost_core::{
    cells::{Cells, Change, Changed, Expected, MAX_CELL_BYTES, Version},
    clock,
    name::LockName,
};
use tokio::task::JoinSet;

use crate::{
    site::{Site, Verdict},
    steps::{self, LONG, SHORT, answered, locks_at, locks_with_cells, name, take, within},
};

/// The link carries ten large cells in a second, which is about 20 Mbit/s.
const BYTES_PER_SECOND: u32 = 10 * MAX_CELL_BYTES as u32;
/// The link needs twice the [`TTL`] for all cells, so a renewal that waits behind them comes too late.
const CELLS: usize = 60;
const TTL: Duration = SHORT.saturating_mul(2);

/// The ways in which a client can make a store send a large cell.
#[derive(Clone, Copy, Debug)]
enum Reading {
    Read,
    ReadToChange,
    /// A change that meets a conflict, and gets the present cell back.
    Conflict,
    /// A wait for a change that never comes.
    Watch,
}

/// A crowd reads one cell in the time that a few reads take, since the link would need minutes for one each.
pub async fn r1_a_crowd_at_one_large_cell_holds_up_no_renewal(site: &dyn Site) -> Verdict {
    let crowd = vec![write_cells(site, 1).await?.remove(0); 1600];
    for reading in [Reading::Read, Reading::ReadToChange, Reading::Watch] {
        keeps_its_lease(site, reading, &crowd).await?;
    }
    Ok(())
}

pub async fn r1_reads_of_many_large_cells_hold_up_no_renewal(site: &dyn Site) -> Verdict {
    let cells = write_cells(site, CELLS).await?;
    for reading in [Reading::Read, Reading::Conflict, Reading::Watch] {
        keeps_its_lease(site, reading, &cells).await?;
    }
    Ok(())
}

async fn write_cells(site: &dyn Site, count: usize) -> Verdict<Vec<(LockName, Version)>> {
    site.network()?;
    let writer = locks_with_cells(site).await?;
    let mut written = Vec::new();
    for number in 0..count {
        let change = Change::write(name(&format!("large/{number}")), Expected::Absent, value()).expect("a change");
        match answered(LONG, "the cell is written", async || cells(&writer).change(&change).await).await {
            Changed::Done(version) => written.push((change.key, version)),
            Changed::Conflict(_) => panic!("the cell is new"),
        }
    }
    Ok(written)
}

/// Starts one task for each of `wanted`, all at once.
async fn keeps_its_lease(site: &dyn Site, reading: Reading, wanted: &[(LockName, Version)]) -> Verdict {
    let network = site.network()?;
    let client = locks_at(site, &site.disturbed_url()?).await;
    let lease = take(&client, &format!("{reading:?}"), TTL).await;
    network.limit_replies(Some(BYTES_PER_SECOND));

    let tasks: JoinSet<_> = wanted.iter().cloned().map(|cell| reading.make(client.clone(), cell)).collect();
    let all = async { tokio::join!(within(LONG / 2, "all reads end", tasks.join_all()), steps::sleep(TTL)) };
    lease.run(all).await.unwrap_or_else(|loss| panic!("{reading:?}: {loss}"));

    network.limit_replies(None);
    client.close().await;
    Ok(())
}

impl Reading {
    async fn make(self, client: Locks<Efficiency>, (key, version): (LockName, Version)) {
        let cells = cells(&client);
        let found = match self {
            Self::Read => cells.read(&key).await,
            Self::ReadToChange => cells.read_to_change(&key).await,
            Self::Conflict => {
                let change = Change::write(key, Expected::Absent, *b"small").expect("a change");
                cells.change(&change).await.map(Changed::found_instead)
            }
            Self::Watch => {
                let ended = clock::within(&*steps::clock(), TTL * 2, cells.changed(&key, Some(version))).await;
                return ended.into_iter().for_each(|ended| ended.expect("the watch lasts"));
            }
        };
        let cell = found.unwrap_or_else(|error| panic!("{self:?}: {error}")).expect("the cell");
        assert_eq!((cell.version, cell.value.len()), (version, MAX_CELL_BYTES));
    }
}

fn cells(client: &Locks<Efficiency>) -> &dyn Cells {
    client.store().cells().expect("it has cells")
}

fn value() -> Arc<[u8]> {
    (0..MAX_CELL_BYTES).map(|byte| byte as u8).collect()
}
