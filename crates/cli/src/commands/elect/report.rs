//! Reports whether this process leads: on stderr, to systemd, and over HTTP.
//!
//! # Design
//!
//! **For systemd, a candidate is ready.** Only one host leads. If only the leader were ready, the service would never
//! finish starting on the other hosts. The status line says whether this process leads. The command keeps
//! `NOTIFY_SOCKET`, so that it can send its own messages. Rejected: being ready once the command runs.

use std::time::Duration;

use fencepost::{Efficiency, Locks, any::AnyWatcher};

use super::{flags::Elect, timing::Reading};
use crate::{
    arguments::Global,
    output::{
        exit::{self, Ending},
        systemd::{self, notify_status},
    },
};

pub(super) struct Report<'a> {
    elect: &'a Elect,
    quiet: bool,
    #[cfg(feature = "serve")]
    page: Option<fencepost_serve::LeaderPage>,
}

impl<'a> Report<'a> {
    pub(super) async fn open(global: &Global, elect: &'a Elect) -> Result<Self, Ending> {
        #[cfg(feature = "serve")]
        let page = match elect.http {
            None => None,
            Some(address) => {
                let page = fencepost_serve::LeaderPage::open(address, elect.name.clone()).await;
                Some(page.map_err(|error| Ending::usage(format!("{error}; choose another address for --http")))?)
            }
        };

        let report = Self {
            elect,
            quiet: global.quiet,
            #[cfg(feature = "serve")]
            page,
        };

        if elect.health_check.is_some() {
            report.checked(Reading::default()); // a standby has the series too
        }
        #[cfg(feature = "serve")]
        if let Some(page) = &report.page {
            report.say(&format!("http://{}/leader says whether this process leads", page.address()));
        }
        Ok(report)
    }

    /// Announces that this process is a candidate from now on.
    pub(super) fn begin(&mut self, #[allow(unused)] locks: &Locks<Efficiency>) -> Result<(), Ending> {
        #[cfg(feature = "serve")]
        if let Some(page) = &mut self.page {
            page.observe(locks)?;
        }
        if let Err(error) = systemd::notify("READY=1") {
            self.say(&format!("warning: cannot notify systemd that this service is ready: {error}"));
        }
        Ok(())
    }

    pub(super) fn waits(&self) {
        notify_status(&format!("this process waits to lead {}", self.elect.name));
    }

    /// Announces that this process leads. The command gets TERM `grace` before the lease ends, and the leader page
    /// answers 503 from then on.
    #[cfg_attr(not(feature = "serve"), expect(unused_variables))]
    pub(super) fn leads(&self, leadership: &AnyWatcher, term: u64, grace: Duration) {
        #[cfg(feature = "serve")]
        if let Some(page) = &self.page {
            page.leads(leadership.first().clone(), term, &*self.elect.word, grace);
        }
        self.say(&format!("this process leads {}, term {term}", self.elect.name));
    }

    /// Whether Prometheus can scrape this process.
    pub(super) fn has_metrics(&self) -> bool {
        #[cfg(feature = "serve")]
        return self.page.is_some();
        #[cfg(not(feature = "serve"))]
        false
    }

    /// Passes the result of a health check on to the metrics.
    #[cfg_attr(not(feature = "serve"), expect(unused_variables))]
    pub(super) fn checked(&self, Reading { healthy_for, unhealthy }: Reading) {
        #[cfg(feature = "serve")]
        if let Some(page) = &self.page {
            page.note_check(healthy_for, unhealthy);
        }
    }

    pub(super) fn count_unhealthy_term(&self) {
        #[cfg(feature = "serve")]
        if let Some(page) = &self.page {
            page.note_unhealthy_term();
        }
    }

    pub(super) fn leads_no_more(&self) {
        #[cfg(feature = "serve")]
        if let Some(page) = &self.page {
            page.leads_no_more();
        }
    }

    /// Prints a message, and makes it the status line for systemd.
    pub(super) fn say(&self, line: &str) {
        if !self.quiet {
            exit::say(line);
        }
        notify_status(line);
    }
}
