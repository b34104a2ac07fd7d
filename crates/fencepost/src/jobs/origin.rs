//! How the CLI started a job, so that the service's page can give the command that runs it again.

use std::sync::OnceLock;

use serde::{Deserialize, Serialize};

use super::Jobs;

/// For the CLI and the service: the `fencepost` process behind a job's runs. Every client of the store can read it, so
/// it has neither the store's URL nor the job's command.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// `cron` or `run`.
    pub subcommand: String,
    /// Its working directory.
    pub directory: Option<String>,
    /// The flags that affect how the job runs, each as one word, such as `--max-hold=2h`.
    pub flags: Vec<String>,
}

#[derive(Default)]
struct OfClient(OnceLock<Origin>);

impl Jobs {
    /// For the CLI: stores `origin` with the runs that this client records from now on. Only the first call counts.
    #[doc(hidden)]
    pub fn set_origin(&self, origin: Origin) {
        self.client.shared::<OfClient>().0.get_or_init(|| origin);
    }

    pub(super) fn origin(&self) -> Option<Origin> {
        self.client.shared::<OfClient>().0.get().cloned()
    }
}
