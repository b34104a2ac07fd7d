//! `fencepost cron`: runs the jobs of a crontab, so that each scheduled run happens on only one of the hosts.
//!
//! **Reading the file.** [`source`] reads it and waits for its next version, and [`crontab`] turns it into jobs. For
//! each line, [`syntax`] splits it into its parts, [`options`] combines the flags with the comment above it, and
//! [`shell`] separates its command from its input. [`first_word`] tells a program from the user column, with the help
//! of [`users`], and [`timing`] computes the limits that follow from the schedule. With `--check`, [`check`] prints the
//! jobs.
//!
//! **Running the jobs.** Each [`job`] waits until a run is due on this [`host`], and [`line`](mod@line) performs that
//! run under the lock. With `--run`, [`manual_run`] performs one at once. [`report`] tells the log, systemd and HTTP
//! clients how the host is doing, and [`shutdown`] decides which runs a host that stops must wait for.
//!
//! **Following changes of the file.** [`registration`] brings the store up to date with each version. There, [`edits`]
//! lets an edited line take the place of its old job, if their [`subject`] or their [`unversioned`] command is the same,
//! [`retired`] finds the jobs that have left the file without a successor, and [`refusals`] those that this host won't
//! run. [`sharing`] notices if another crontab has one of the jobs.

mod check;
mod crontab;
mod edits;
mod first_word;
mod host;
mod job;
mod line;
mod manual_run;
mod options;
mod refusals;
mod registration;
mod report;
mod retired;
mod sharing;
mod shell;
mod shutdown;
mod slow_record;
mod source;
mod subject;
mod syntax;
mod timing;
mod unversioned;
mod users;

use std::{
    collections::BTreeMap,
    convert::Infallible,
    path::{Path, PathBuf},
    pin::pin,
    rc::Rc,
    time::Duration,
};

use clap::Args;
use fencepost::clock::{BootClock, Clock, wall_unix_ms};
use futures_util::{StreamExt, stream::FuturesUnordered};
use nix::libc::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use tokio::sync::watch;
use tracing::Level;

use self::{
    crontab::{Crontab, Entry},
    host::Host,
    options::Options,
    registration::Registration,
    report::Report,
    sharing::Sharing,
    source::Source,
};
use crate::{
    acquiring::wait_timeout::WaitTimeout,
    arguments::{
        Global,
        values::{span, tick},
    },
    os::{self, fork, signals::Signals},
    output::{
        exit::{self, Ending},
        log_line,
    },
    running::{origin, supervisor::Launcher},
};

/// How long the first connection may take. A service should outlast an outage, and the client warns meanwhile.
const CONNECT_WITHIN: Duration = Duration::from_secs(365 * 24 * 60 * 60);
/// Without `--stop-timeout`, how long a run may take at a shutdown if another attempt would repeat it. With the time to
/// end it, that stays below the 30 s after which Kubernetes kills a pod by default.
const HAND_OVER_AFTER: Duration = Duration::from_secs(20);

#[derive(Debug, Args)]
pub(crate) struct Cron {
    /// The crontab to run
    #[arg(value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    file: PathBuf,
    /// Check the file and print when each job runs next
    ///
    /// Use this before you deploy a crontab. It runs nothing and needs no store, so it also works in CI.
    #[arg(long)]
    check: bool,
    /// Run this job now, in the foreground
    ///
    /// Use this to try a new job, or to make up for a run that failed. The job gets the same shell, variables,
    /// directory, input and lock as at its scheduled time, the run is recorded, and `fencepost` exits with the job's
    /// exit code. After a success, no host runs or repeats the job for its latest scheduled time. If the job is already
    /// running, the exit code is 75.
    #[arg(long, value_name = "NAME", conflicts_with = "check")]
    run: Option<String>,
    /// With --run, the scheduled time to run, such as 2027-01-04T02:00:00Z
    ///
    /// Use this to give the job the tick that has failed in FENCEPOST_TICK, even if later ones have come since. If that
    /// tick has succeeded, or the store doesn't know the job, as in another namespace, nothing runs and the exit code
    /// is 64.
    ///
    /// [default: the latest tick, even if it has succeeded]
    #[arg(long, value_name = "TIME", value_parser = tick, requires = "run")]
    tick: Option<u64>,
    /// How long jobs may finish at a shutdown
    ///
    /// After TERM or INT, `cron` lets a run finish if nobody would repeat it, and gives the others 20s. With this flag,
    /// every run gets this much time before it is sent TERM itself. A second signal ends the wait in either case.
    ///
    /// Use it if your service manager kills `cron` after a fixed time, and set it 15s below that, or the stopped runs
    /// may not be recorded. While the store is unreachable, the attempts to record a run can take about 90s more, so
    /// `cron` logs the run's exit code first.
    ///
    /// [default: no limit, or 20s for a run that another attempt would repeat]
    #[arg(long, value_name = "SPAN", value_parser = span)]
    stop_timeout: Option<Duration>,
    /// Reload the file whenever it changes
    ///
    /// Use this where nobody sends HUP after a change, as with a Kubernetes ConfigMap. To avoid loading a half-written
    /// file, `cron` waits until it has stayed the same for 2 seconds and ends with a line break.
    #[arg(long)]
    watch: bool,
    /// Serve /readyz, /healthz and /metrics at this address
    ///
    /// Use it for Kubernetes probes and for Prometheus. The host becomes ready once it has written to the store, unless
    /// it refuses a job because of its time zone, and stays ready during a later outage. Anyone who can reach the
    /// address sees the names and states of the jobs, so use 127.0.0.1 unless other hosts need it.
    #[cfg(feature = "serve")]
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = crate::arguments::values::address)]
    http: Option<std::net::SocketAddr>,
    /// Fail unless the store issues fencing tokens
    ///
    /// Use this if your jobs pass FENCEPOST_FENCE to a resource that checks it, so that they never run without that
    /// protection.
    #[arg(long)]
    fenced: bool,
    #[command(flatten)]
    defaults: Options,
}

/// Runs `fencepost cron`.
pub(crate) fn cron(global: &Global, cron: &Cron) -> Ending {
    if global.json && !cron.check {
        log_line::use_json();
    }

    // systemd ignores SIGPIPE by default. With that, a loop before `| head -1` would never end.
    fork::reset_sigpipe_for_commands();
    let mut source = Source::new(&cron.file);
    let crontab = match source.read().and_then(|content| cron.load(global, &content)) {
        Ok(crontab) if cron.check => return check::show(global, &cron.file, &crontab),
        Ok(crontab) => crontab,
        Err(why) => return Ending::usage(why),
    };

    // Before the fork, so that all processes use the same store even if the configuration changes.
    if let Err(ending) = global.require_named_store("run the jobs").and_then(|()| global.namespace()) {
        return ending;
    }

    if let Some(name) = &cron.run {
        return manual_run::run(global, crontab, name, cron.tick, cron.fenced);
    }
    if fork::was_ignored(SIGHUP) && !cron.watch && global.warns() {
        exit::say(
            "warning: HUP is ignored by this process, as happens under nohup, so that signal cannot reload the file; \
             pass --watch, or start it with setsid instead",
        );
    }

    Launcher::supervise(global, async |launcher, signals| {
        // After the fork, so that jobs keep the usual limit. A program that calls select(2) fails with a higher one.
        os::allow_many_files();
        let report = Report::new(global, &cron.file);
        #[cfg(feature = "serve")]
        let report = report.listen(cron.http).await?;
        let host = Host::new(global, launcher, recorded_path(&cron.file));
        let ending = cron.serve(&host, &report, signals, source, crontab).await;
        if let Some(locks) = host.locks.get() {
            locks.close().await;
        }
        Ok(ending)
    })
}

/// The path by which an operator can run a line again. A pipe such as `/dev/stdin` has none.
fn recorded_path(file: &Path) -> Option<String> {
    let path = std::path::absolute(file).ok().filter(|path| !path.starts_with("/dev") && !path.starts_with("/proc"))?;
    path.into_os_string().into_string().ok().filter(|path| path.len() <= origin::MAX_PATH_BYTES)
}

/// The jobs that this process starts. Dropping a sender ends its job after the current run.
type Jobs = BTreeMap<String, watch::Sender<Rc<Entry>>>;

impl Cron {
    fn load(&self, global: &Global, content: &[u8]) -> Result<Crontab, String> {
        let mut crontab = Crontab::load(&self.file, content, &self.defaults)?;
        let now = wall_unix_ms(&BootClock);
        crontab.entries.values_mut().for_each(|entry| entry.loaded_unix_ms = now);
        if global.warns() {
            crontab.warnings.iter().for_each(|warning| exit::say(&format!("warning: {warning}")));
        }
        Ok(crontab)
    }

    async fn serve(
        &self,
        host: &Host<'_>,
        report: &Report<'_>,
        signals: &Signals,
        mut source: Source<'_>,
        crontab: Crontab,
    ) -> Ending {
        let mut jobs = Jobs::new();
        let mut tasks = FuturesUnordered::new();
        let (crontabs, changed_crontabs) = watch::channel(Rc::default());
        let mut connection = pin!(self.connect(host, report, changed_crontabs));
        let reload = |content: Result<Vec<u8>, String>| {
            let crontab = content.and_then(|content| self.load(host.global, &content));
            crontab
                .inspect_err(|why| {
                    report.set_status(Level::ERROR, &format!("{why}; the jobs that were already loaded keep running"))
                })
                .ok()
        };
        let mut loaded = Some(crontab);
        let sharing = Sharing::new(host, &self.file);
        let mut following = Box::pin(sharing.follow());

        let ending = loop {
            if let Some(crontab) = loaded.take() {
                report.announce(&crontab);
                tasks.extend(replace(&mut jobs, &crontab).into_iter().map(|entries| host.keep(entries)));
                crontabs.send_replace(Rc::new(crontab));
            }

            tokio::select! {
                biased;
                signal = signals.next_end() => match signal.number {
                    SIGHUP => loaded = reload(source.read()),
                    SIGINT | SIGQUIT | SIGTERM => break Ending::done(),
                    _ => {}
                },
                content = source.changed(|why| report.warn(why)), if self.watch => loaded = reload(Ok(content)),
                Some(()) = tasks.next() => {}
                Err(ending) = &mut connection => break ending,
                never = &mut following => match never {},
                () = host.launcher.died() => {
                    break Ending::internal("somebody killed the launcher process; start `fencepost cron` again");
                }
            }
        };

        drop(jobs);
        drop(following);
        if ending.exit_code == 0 {
            let running = match self.stop_timeout {
                Some(limit) => format!("running jobs have {limit:?} to finish"),
                None => "running jobs may finish; send the signal again to stop them".to_owned(),
            };
            report.set_status(Level::INFO, &format!("stopping: no new runs will start, and {running}"));
        }
        tokio::join!(self.wind_down(host, signals, tasks), sharing.leave());
        ending
    }

    /// Waits for the jobs' last runs, and tells them when their time is up.
    async fn wind_down(&self, host: &Host<'_>, signals: &Signals, mut tasks: FuturesUnordered<impl Future>) {
        let limit = BootClock.now().after(self.stop_timeout.unwrap_or(HAND_OVER_AFTER));
        loop {
            tokio::select! {
                biased;
                task = tasks.next() => if task.is_none() {
                    return;
                },
                signal = signals.next_end() => if matches!(signal.number, SIGINT | SIGQUIT | SIGTERM) {
                    host.stop_all();
                },
                () = BootClock.sleep_until(limit), if !host.hand_over.initialized() => match self.stop_timeout {
                    Some(_) => host.stop_all(),
                    None => drop(host.hand_over.set(())),
                },
            }
        }
    }

    /// Opens the store. Then it registers each version of the file.
    async fn connect(
        &self,
        host: &Host<'_>,
        report: &Report<'_>,
        crontabs: watch::Receiver<Rc<Crontab>>,
    ) -> Result<Infallible, Ending> {
        let locks = host.launcher.open(self.fenced, WaitTimeout::begin(Some(CONNECT_WITHIN))).await?;
        if locks.store().cells().is_none() {
            return Err(Ending::coded("unsupported", exit::UNSUPPORTED).saying(format!(
                "{} cannot record ticks, so no job can run; docs/reference/primitives.md lists the stores that can",
                locks.capabilities().store
            )));
        }
        let flags = self.defaults.to_flags().into_iter().chain([origin::switch("fenced", self.fenced)]);
        locks.jobs().set_origin(origin::here("cron", flags));
        let _ = host.locks.set(locks); // nothing else sets it
        let registration = Registration::new(host, report, &self.file);
        let ((), never) = tokio::join!(registration.follow(crontabs), refusals::follow(host));
        Ok(never)
    }
}

/// Makes `jobs` those of the crontab, and returns the new ones. An unchanged job keeps its place in its queue.
fn replace(jobs: &mut Jobs, crontab: &Crontab) -> Vec<watch::Receiver<Rc<Entry>>> {
    jobs.retain(|name, _| crontab.entries.contains_key(name));
    let mut added = Vec::new();
    for (name, entry) in crontab.entries.clone() {
        let is_same = |known: &Entry| known.runs_like(&entry) && known.has_schedule_of(&entry);
        match jobs.get(&name) {
            Some(job) if is_same(&job.borrow()) => {}
            Some(job) => drop(job.send_replace(Rc::new(entry))),
            None => {
                let (job, entries) = watch::channel(Rc::new(entry));
                jobs.insert(name, job);
                added.push(entries);
            }
        }
    }
    added
}
