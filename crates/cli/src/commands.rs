//! The subcommands, with one module for each. One definition feeds the help, the man pages and the completions.

mod acquire;
mod advise;
#[cfg(feature = "bench")]
mod bench;
mod break_lock;
mod breaks;
mod check;
mod completions;
mod cron;
mod doctor;
mod elect;
#[cfg(any(feature = "postgres", feature = "mysql"))]
mod fence_table;
mod forget_job;
mod jobs;
#[cfg(has_lab)]
mod lab;
mod ls;
mod man;
#[cfg(any(feature = "postgres", feature = "mysql"))]
mod migrate;
mod observe;
mod once;
mod pause_job;
mod prune;
mod release;
mod renew;
mod rerun_job;
mod run;
#[cfg(feature = "serve")]
mod serve;
mod watch;
mod who;

use clap::{CommandFactory, Parser};

use crate::{
    acquiring::detached::GrantArguments,
    arguments::{Global, Named, NamedJob},
    output::exit::{self, Ending},
};

/// The heading of the subcommands in the man page. The help replaces it with one heading for each task.
pub(crate) const HEADING: &str = "SUBCOMMANDS";

/// Distributed locks, scheduled jobs and leader election
#[derive(Debug, Parser)]
#[command(name = "fencepost", version)]
#[command(max_term_width = 100, subcommand_help_heading = HEADING)]
#[command(after_help = format!("{}\n\n{}", EXAMPLES, exit::codes()))]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) subcommand: Subcommand,
}

const EXAMPLES: &str = "\
Examples:
  fencepost run nightly-report -- ./report.sh
      runs the script under a lock on this host, which needs no server
  FENCEPOST_STORE=redis://10.0.0.5 fencepost run --wait 30s nightly-report -- ./report.sh
      shares that lock with all hosts that use this Redis server
  fencepost ls
      shows who holds which lock, and who is waiting

Paths such as docs/PAGE refer to the manual, which packages install in share/doc/fencepost.";

const RUNS: &str = "\
Examples:
  fencepost run --wait 0s nightly-report -- ./report.sh --all
  fencepost run --shared prices -- ./export.sh
  fencepost run --permits 1 --of 4 encoders -- ./encode.sh
  fencepost run stock orders -- ./reconcile.sh
  fencepost run --once-per 15m cleanup -- ./cleanup.sh";

// clap builds only the flags of the subcommand that is called. A doc comment on a group of flags would then replace the
// subcommand's help.
#[derive(Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum Subcommand {
    /// Run a command while holding a lock, several locks, or permits of a semaphore
    ///
    /// `run` waits for the lock and starts the command. It releases the lock once the command and all the processes
    /// that it started have ended, so work in the background keeps the lock, and can fail the run. After a success, a
    /// daemon that has detached lives on without the lock. If the lease is about to expire, `run` sends them all TERM,
    /// and then KILL before another client can get the lock.
    ///
    /// The command finds the details of its lock in the environment: FENCEPOST_LOCK, FENCEPOST_OWNER, FENCEPOST_FENCE
    /// (if the store issues fences), FENCEPOST_SLOTS (with --permits), FENCEPOST_STORE and FENCEPOST_NAMESPACE. If you
    /// take several locks, the first three have one line per lock. A store URL that contains a password is not passed
    /// on. With --schedule, the command also gets FENCEPOST_TICK and FENCEPOST_ATTEMPT.
    ///
    /// By default, signals to `fencepost` are forwarded to the command's process group.
    #[command(after_help = format!("{RUNS}\n\n{}", exit::codes()))]
    Run(run::Run),
    /// Run a crontab across several hosts, so that each scheduled run happens on only one of them
    ///
    /// `cron` replaces the system's cron and stays in the foreground. Start it on every host with the same FILE and the
    /// same store. It runs each line in the shell, under the same rules as `run --schedule`, and prefixes the output
    /// with the job's name. docs/reference/crontab.md describes the file.
    ///
    /// To give a job a name and options, put a comment such as `# fencepost: --name backup --attempts 3` above it. The
    /// flags on the command line set the defaults for all jobs.
    ///
    /// With --json, `cron` writes each of its own messages to stderr as one line of JSON.
    ///
    /// Send HUP to reload the file. If the new version has an error, the previous jobs stay in effect, whereas an error
    /// at start-up makes `cron` exit with 64. After TERM or INT, it starts no more jobs, and exits with 0 once the
    /// running ones have ended.
    #[command(
        after_help = "Examples:\n  fencepost cron --check /etc/fencepost/crontab\n  fencepost cron --attempts 3 /etc/fencepost/crontab"
    )]
    Cron(cron::Cron),
    /// Run a command once per key, and replay its result for 24 hours, or as long as --keep says
    ///
    /// The first call runs the command and saves its stdout and exit code in the store. Calls that arrive in the
    /// meantime wait for it to finish, for as long as --wait allows. If the command loses its lease, its host dies, or
    /// a signal to `fencepost` ends it, nothing is saved, so the next call runs the command again from the beginning.
    ///
    /// The store keeps any output of up to 125 KiB, and plain text of almost twice that. If there was more, later calls
    /// cannot replay it, and exit with 65 without running anything.
    #[command(after_help = format!("Example: fencepost once invoice/42/2026-11 --keep 40d --retry-failed -- ./send-invoice.sh 42 2026-11\n\n{}", exit::codes()))]
    Once(once::Once),
    /// Run a service on one host at a time, with the other hosts standing by
    ///
    /// `elect` waits until it becomes the leader, and then starts the command. When the command ends, it resigns and
    /// becomes a candidate again, after a pause if the command lasted only seconds. If it loses the leadership, it
    /// stops the command first, as `run` does.
    ///
    /// INT, TERM and QUIT end both `fencepost` and the command. A leader forwards HUP, USR1 and USR2 to the command,
    /// and a standby ignores them. With --health-check, a leader whose command stops working gives up the lead.
    ///
    /// The command gets the same environment variables as under `run`, and also FENCEPOST_TERM, a number that rises
    /// with each new leader.
    #[command(after_help = format!("Example: fencepost elect scheduler --word \"$HOSTNAME:8080\" -- ./scheduler\n\n{}", exit::codes()))]
    Elect(elect::Elect),
    /// Take a lock, several locks or permits in a script, and print the owner token and fence
    ///
    /// Unlike `run`, `acquire` starts no command. It prints the owner token, which you need to release the lock,
    /// followed by the fence and, with --permits, the slots. If there are slots but no fence, a dash takes the place of
    /// the fence.
    ///
    /// For several locks it prints one line each, sorted by name rather than in the order that you gave; --json
    /// includes the names. Release each lock with its own owner token. If one of them is released or lost, the others
    /// are released within a third of the TTL, and `release` then exits with 76 for them.
    ///
    /// A background process, the renewer, keeps the lease alive until the lock is released or lost, or until the
    /// process of --for-pid ends. The renewer ignores TERM if that process is in its control group, such as a systemd
    /// unit, so a stopped script keeps its lock while it cleans up. Otherwise, and with --detach, TERM releases the
    /// lock. If `acquire` cannot print the owner token, it releases the lock again.
    #[command(after_help = "Example: grant=$(fencepost acquire backup --for-pid $$) || exit; owner=${grant%% *}")]
    Acquire(acquire::Acquire),
    /// Renew a lock taken with `acquire`, so that its lease lasts for --ttl from now
    #[command(after_help = r#"Example: FENCEPOST_OWNER="$owner" fencepost renew backup --ttl 5m"#)]
    Renew(renew::Renew),
    /// Check that a lock taken with `acquire` is still held, and exit with 76 if it is not
    #[command(after_help = r#"Example: FENCEPOST_OWNER="$owner" fencepost check backup || exit"#)]
    Check(GrantArguments),
    /// Release a lock taken with `acquire`
    ///
    /// The exit code is 76 if the lock had already been lost.
    #[command(after_help = r#"Example: FENCEPOST_OWNER="$owner" fencepost release backup"#)]
    Release(GrantArguments),
    /// List all locks that have holders or waiters, and all groups with their members
    #[command(after_help = "Example: fencepost ls --json | jq -r '.[].name'")]
    Ls(ls::Ls),
    /// Show who holds a lock, who is waiting for it, and who is in the group of that name
    #[command(after_help = "Example: fencepost who nightly-report")]
    Who(Named),
    /// Follow a lock, and print each change of its holders and waiters
    #[command(after_help = "Example: fencepost watch nightly-report --json")]
    Watch(Named),
    /// Follow an election, and print the current leader and each new one
    #[command(after_help = "Example: fencepost observe scheduler --json")]
    Observe(Named),
    /// Show whether jobs have run, and how they ended
    ///
    /// A job is recorded if `cron` runs it, or `run` with --schedule, --once-per or --record. Without a name, `jobs`
    /// prints the last run of every job. With a name, it prints that job's last 20 runs and its last success. It never
    /// changes anything.
    ///
    /// With --check, it prints nothing while all jobs are healthy, so that cron only sends you mail about problems. A
    /// job is overdue 5 minutes (or its --allowed-delay) after its scheduled time, or after one and a half periods. A
    /// run counts as too long once it outlasts the job's interval. Without --max-hold, it also does after three times
    /// the longest successful run, but not before an hour has passed. The check skips paused jobs, and the job that
    /// calls it.
    #[command(after_help = "Examples:\n  fencepost jobs --check\n  fencepost jobs nightly-report --max-age 26h")]
    Jobs(jobs::Jobs),
    /// Show who broke which lock, when and why, for the last 50 breaks
    #[command(after_help = "Example: fencepost breaks nightly-report")]
    Breaks(breaks::Breaks),
    /// Take a lock away from its holder by force, and let the next waiter have it
    ///
    /// If the holder is `fencepost run`, it stops its command and exits with 76. Waiters keep their places in the
    /// queue. Use --if-fence to make sure that you break the holder that you mean: if the lock is held with another
    /// fence, `break` leaves it alone and exits with 75.
    #[command(after_help = "Example: fencepost break nightly-report --if-fence 42 --reason 'hangs on NFS'")]
    Break(break_lock::Break),
    /// Pause a scheduled job on all hosts for a while
    ///
    /// A run that has already begun finishes normally. The job raises no alarm while it is paused, and continues with
    /// its first scheduled time after the pause. If you pause it again, the new pause replaces the old one.
    #[command(after_help = "Example: fencepost pause-job nightly-report --for 2d --reason 'the database moves'")]
    PauseJob(pause_job::PauseJob),
    /// Resume a paused job, starting with its next scheduled time
    #[command(after_help = "Example: fencepost resume-job nightly-report")]
    ResumeJob(NamedJob),
    /// Ask the hosts of a scheduled job to run its failed or missed tick again
    ///
    /// Use this after you have fixed the cause. One of the programs that have the job, in any language, runs it under
    /// its lock and for the same scheduled time, even if it has no attempts left or is paused. `fencepost` waits for
    /// the end of that run, whose success ends the alarm. The exit code is 79 if it fails, or 75 if no host begins it.
    #[command(after_help = "Example: fencepost rerun-job nightly-report")]
    RerunJob(rerun_job::RerunJob),
    /// Delete the history of a job that you have retired, so that it raises no more alerts
    #[command(after_help = "Example: fencepost forget-job nightly-report")]
    ForgetJob(NamedJob),
    /// Delete the records of unused locks from the store
    ///
    /// `prune` removes the records of locks that nobody holds or waits for, and of expired cells. It is safe to run
    /// while clients are working, and fences keep rising afterwards. Redis and etcd remove such records by themselves.
    #[command(after_help = "Example: fencepost prune --older-than 30d --dry-run")]
    Prune(prune::Prune),
    /// Answer a few questions to find out which lock you need, if any
    ///
    /// Each flag answers one question. On a terminal, `advise` asks for any answers that are missing; elsewhere, a
    /// missing answer is an error. The recommendation comes with code, both in Rust and as raw commands, and with what
    /// can still go wrong. `advise` looks at the URL in --store, but does not connect to it. docs/reference/advice.md
    /// lists all the questions and recommendations.
    #[command(after_help = "Example: fencepost advise --shared yes --need job --breach work")]
    Advise(advise::Advise),
    /// Check what a store guarantees with its current settings
    ///
    /// `doctor` reads the store's settings, and tells you whether the store is good for correctness or only for
    /// efficiency, what can go wrong, and what to change. It also reports any settings that this user is not allowed to
    /// see. Finally, it takes and releases the lock `fencepost-doctor-UID`, as `run` would. The exit code is 78 if that
    /// fails, or if the store does not meet --need.
    #[command(after_help = "Example: fencepost --store redis://10.0.0.5 doctor --need correctness")]
    Doctor(doctor::Doctor),
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    /// Create or upgrade Fencepost's tables in a PostgreSQL or MySQL database
    ///
    /// `migrate` changes nothing if they are already up to date. Otherwise it needs the permission to create tables, and
    /// on PostgreSQL to create their schema, unless that exists. With --print, it prints the SQL instead of running it.
    /// On PostgreSQL, the end of that SQL lists the permissions that a role needs in order to use locks.
    #[command(after_help = "Example: fencepost --store postgres://admin@10.0.0.5/shop migrate")]
    Migrate(migrate::Migrate),
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    /// Make a PostgreSQL or MySQL table reject writes that carry an older fence
    ///
    /// `fence-table --strict` adds a column that holds the newest fence of each row, and triggers that check it. Every
    /// transaction that writes to the table must then first call `fencepost_add_fence(LOCK, FENCE)`. Run it again after
    /// each change of the table's schema.
    #[command(after_help = "Example: fencepost --store postgres://admin@10.0.0.5/shop fence-table --strict orders")]
    FenceTable(fence_table::FenceTable),
    #[cfg(feature = "serve")]
    /// Serve locks over HTTP, for programs in any language
    ///
    /// A client takes a lock with one request, and holds it for as long as it stays connected: curl -N -X POST
    /// http://127.0.0.1:7171/v1/locks/NAME/hold
    ///
    /// The service serves only your own user and root on this host, unless you pass --tokens or --listen.
    /// docs/reference/http-service.md lists all requests, and the service describes itself at /openapi.json.
    #[command(after_help = "Example: fencepost --store redis://10.0.0.5 serve --listen unix:/run/fencepost.sock")]
    Serve(serve::Serve),
    #[cfg(feature = "bench")]
    /// Measure what locks cost on your store, compared with its bare commands
    ///
    /// `bench` uses lock names of its own, and releases all its locks at the end. Run it on an idle machine if you can,
    /// because on a busy one only the ratios to the bare commands are meaningful.
    #[command(after_help = "Example: fencepost --store redis://10.0.0.5 bench --only alone --only tasks")]
    Bench(bench::Bench),
    #[cfg(has_lab)]
    /// Test how locks behave under faults, on throwaway servers
    ///
    /// `lab` starts real servers and clients, injects a fault, records what happens, and gives a verdict. It never
    /// touches your own servers.
    #[command(subcommand, after_help = "Example: fencepost lab run kleppmann-pause")]
    Lab(lab::Lab),
    /// Print the completion script for a shell
    #[command(after_help = "Example: fencepost completions bash > /etc/bash_completion.d/fencepost")]
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Print the manual page of `fencepost`, or of one subcommand
    #[command(after_help = "Example: fencepost man > /usr/local/share/man/man1/fencepost.1")]
    Man {
        /// The subcommand
        #[arg(value_name = "SUBCOMMAND")]
        subcommand: Option<String>,
    },
}

impl Subcommand {
    /// Sorts the names of the locks, and checks what clap cannot: whether the values of the flags fit together.
    pub(crate) fn validate(&mut self) -> Result<(), String> {
        let refusal = match self {
            Self::Run(run) => {
                run.wanted.sort();
                run.refusal()
            }
            Self::Once(once) => once.refusal(),
            Self::Elect(elect) => elect.refusal(),
            Self::Acquire(acquire) => {
                acquire.wanted.sort();
                acquire.refusal()
            }
            _ => None,
        };
        refusal.map_or(Ok(()), Err)
    }

    /// Finds the store and the namespace before a subcommand forks, so that all its processes use the same ones even if
    /// the configuration changes.
    fn settle_store(&self, global: &Global) -> Result<(), Ending> {
        if let Self::Run(run::Run { wanted, .. }) | Self::Acquire(acquire::Acquire { wanted, .. }) = self {
            global.check_for_misplaced_store(&wanted.names)?;
        }
        match self {
            Self::Run(run) if run.is_for_several_hosts() => global.require_named_store("run the job")?,
            Self::Once(_) => global.require_named_store("run the command")?,
            Self::Elect(_) => global.require_named_store("have its own leader")?,
            Self::Run(_) | Self::Acquire(_) => {}
            _ => return Ok(()),
        }
        global.refuse_memory_store()?;
        global.namespace().map(drop)
    }

    pub(crate) fn run(self, global: &Global) -> Ending {
        if let Err(ending) = self.settle_store(global) {
            return ending;
        }

        match self {
            Self::Run(args) => run::run(global, &args),
            Self::Cron(args) => cron::cron(global, &args),
            Self::Once(args) => once::once(global, &args),
            Self::Elect(args) => elect::elect(global, &args),
            Self::Acquire(args) => acquire::acquire(global, args),
            Self::Renew(args) => renew::renew(global, &args),
            Self::Check(grant) => check::check(global, &grant),
            Self::Release(grant) => release::release(global, &grant),
            Self::Ls(args) => ls::list(global, &args),
            Self::Who(named) => who::who(global, &named.name),
            Self::Watch(named) => watch::watch(global, &named.name),
            Self::Observe(named) => observe::observe(global, &named),
            Self::Jobs(args) => jobs::jobs(global, &args),
            Self::Break(args) => break_lock::break_by_force(global, &args),
            Self::Breaks(args) => breaks::list(global, &args),
            Self::PauseJob(args) => pause_job::pause(global, &args),
            Self::ResumeJob(named) => pause_job::resume(global, &named.name),
            Self::RerunJob(args) => rerun_job::rerun(global, &args),
            Self::ForgetJob(named) => forget_job::forget(global, &named.name),
            Self::Prune(args) => prune::prune(global, &args),
            Self::Advise(args) => advise::advise(global, &args),
            Self::Doctor(args) => doctor::doctor(global, &args),
            #[cfg(any(feature = "postgres", feature = "mysql"))]
            Self::Migrate(args) => migrate::migrate(global, &args),
            #[cfg(any(feature = "postgres", feature = "mysql"))]
            Self::FenceTable(args) => fence_table::fence_table(global, &args),
            #[cfg(feature = "serve")]
            Self::Serve(args) => serve::serve(global, args),
            #[cfg(feature = "bench")]
            Self::Bench(args) => bench::measure(global, args),
            #[cfg(has_lab)]
            Self::Lab(args) => lab::lab(global, args),
            Self::Completions { shell } => completions::completions(Arguments::command(), shell),
            Self::Man { subcommand } => man::man(Arguments::command(), subcommand.as_deref()),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Command;

    use super::*;

    fn descriptions(command: &Command) -> Vec<String> {
        let subcommands = command.get_subcommands().filter(|subcommand| subcommand.get_name() != "help");
        let own = format!("{:?} {:?}", command.get_about(), command.get_long_about());
        [own].into_iter().chain(subcommands.flat_map(descriptions)).collect()
    }

    #[test]
    fn the_flags_of_a_subcommand_leave_its_description_alone() {
        let mut built = Arguments::command();
        built.build();
        assert_eq!(descriptions(&built), descriptions(&Arguments::command()));
    }
}
