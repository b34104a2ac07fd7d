//! The worker for free locks on Redis. `benchmark/clients.py` has its protocol.

use std::{env, sync::Arc, time::Duration};

use anyhow::{Result, bail};
use fencepost::{
    Efficiency, Locks,
    clock::{BootClock, Clock},
};
use tokio::{runtime::Builder, task::JoinSet};

enum Library {
    Fencepost(Locks<Efficiency>),
    Rslock(rslock::LockManager),
}

fn main() -> Result<()> {
    let [_, library, url, threads] = &env::args().collect::<Vec<_>>()[..] else {
        bail!("this is a worker; run scripts/measure");
    };
    let runtime = match threads.parse()? {
        1 => Builder::new_current_thread().enable_all().build()?,
        threads => Builder::new_multi_thread().worker_threads(threads).enable_all().build()?,
    };
    runtime.block_on(async { serve(Arc::new(Library::open(library, url).await?)).await })
}

/// Serves requests until the input ends. The tasks share a client, and each has its own lock.
async fn serve(library: Arc<Library>) -> Result<()> {
    while let [tasks, turns] = next_request().await?[..] {
        let began = BootClock.now();
        let tasks: JoinSet<_> = (0..tasks).map(|n| library.clone().take_turns(format!("task-{n}"), turns)).collect();
        tasks.join_all().await.into_iter().collect::<Result<()>>()?;
        println!("{}", BootClock.now().since(began).as_secs_f64());
    }
    Ok(())
}

impl Library {
    async fn open(name: &str, url: &str) -> Result<Self> {
        match name {
            "fencepost" => Ok(Self::Fencepost(Locks::open(url).await?.for_efficiency())),
            "rslock" => Ok(Self::Rslock(rslock::LockManager::new(vec![url]))),
            _ => bail!("the library is `fencepost` or `rslock`, not `{name}`"),
        }
    }

    async fn take_turns(self: Arc<Self>, name: String, turns: usize) -> Result<()> {
        for _ in 0..turns {
            match &*self {
                Self::Fencepost(locks) => _ = locks.lock(&*name).await?.release().await?,
                Self::Rslock(manager) => manager.unlock(&manager.lock(&*name, Duration::from_secs(30)).await?).await,
            }
        }
        Ok(())
    }
}

/// Returns the numbers of the next request, or none at the end of the input. The worker's tasks run meanwhile.
async fn next_request() -> Result<Vec<usize>> {
    let line = tokio::task::spawn_blocking(|| std::io::stdin().lines().next()).await?.transpose()?;
    // The first word is always `free`.
    Ok(line.unwrap_or_default().split_whitespace().skip(1).map(str::parse).collect::<Result<_, _>>()?)
}
