//! Reads a user's crontab: <https://man7.org/linux/man-pages/man5/crontab.5.html>.
//!
//! # Design
//!
//! **A job's default name comes from its command alone.** So a job keeps its history when its time changes, and hosts
//! agree on the name although their variables differ. Lines with the same command are one job with several schedules,
//! unless their variables differ: then the later line's name also comes from that difference. Rejected: the number of
//! the line, which changes with each edit above it.

use std::{collections::BTreeMap, path::Path, time::Duration};

use fencepost::{
    Ttl,
    clock::{BootClock, wall_unix_ms},
    jobs::MAX_JOBS,
    scheduler::{DEFAULT_RETRY_PAUSE, Schedule},
};

use super::{
    first_word,
    options::{Comment, Options},
    shell,
    syntax::{has_argument, has_schedule, options_in, split_schedule},
    users,
};
use crate::{
    arguments::{check_retry_pause, job_name},
    running::{
        supervisor::{Launch, MAX_LAUNCH_BYTES},
        traps,
    },
};

/// The jobs of a crontab, sorted by name.
#[derive(Debug, Default)]
pub(super) struct Crontab {
    pub(super) entries: BTreeMap<String, Entry>,
    pub(super) warnings: Vec<String>,
    /// The default name and the line of each job without `--name`.
    pub(super) unnamed: Vec<(String, usize)>,
}

/// One job.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    /// Its first line in the file, from 1.
    pub(super) line: usize,
    /// The name that it has without `--name`.
    pub(super) default_name: String,
    pub(super) schedule: Schedule,
    pub(super) launch: Launch,
    pub(super) input: Option<String>,
    /// The variables that the file sets for it.
    pub(super) variables: BTreeMap<String, String>,
    pub(super) options: Options,
    /// When this process read the file. The ticks after that are due, also if a run delays the new schedule.
    pub(super) loaded_unix_ms: u64,
}

/// What the earlier lines have set.
struct Reader<'a> {
    defaults: &'a Options,
    crontab: Crontab,
    line: usize,
    job_lines: usize,
    variables: BTreeMap<String, String>,
    /// The file's variables override these. Their `HOME` is not the working directory.
    user_variables: Vec<(String, String)>,
    /// The options for the next job, and their line.
    comment: Option<(Comment, usize)>,
    /// Whether the latest line is a comment without options.
    is_remark: bool,
}

impl Crontab {
    /// Parses the content of the file. Errors and warnings name it, and the line.
    pub(super) fn load(file: &Path, bytes: &[u8], defaults: &Options) -> Result<Self, String> {
        let name = file.display();
        let mut crontab = Self::parse(bytes, defaults).map_err(|why| format!("{name}, {why}"))?;
        crontab.warnings.iter_mut().for_each(|warning| *warning = format!("{name}, {warning}"));
        if crontab.entries.is_empty() {
            crontab.warnings.push(format!("{name} contains no jobs"));
        }
        Ok(crontab)
    }

    /// Whether a line of this job lacks a `--name`.
    pub(super) fn is_unnamed(&self, entry: &Entry) -> bool {
        self.unnamed.iter().any(|(name, _)| *name == entry.launch.name)
    }

    fn parse(bytes: &[u8], defaults: &Options) -> Result<Self, String> {
        let variables = BTreeMap::from([("SHELL".to_owned(), "/bin/sh".to_owned())]);
        let mut reader = Reader {
            defaults,
            crontab: Self::default(),
            line: 0,
            job_lines: 0,
            variables,
            user_variables: users::missing_variables(),
            comment: None,
            is_remark: false,
        };

        // A comment can have any encoding.
        let text = String::from_utf8_lossy(bytes).replace("\r\n", "\n");
        for line in text.split(['\n', '\r']) {
            reader.line += 1;
            reader.read(line.trim()).map_err(|why| format!("line {}: {why}", reader.line))?;
        }
        match reader.comment {
            Some((_, line)) => Err(format!(
                "line {line}: no job follows these options; move them directly above their job, or remove them"
            )),
            None => Ok(reader.crontab),
        }
    }
}

impl Entry {
    pub(super) fn attempts(&self) -> u32 {
        self.options.attempts.unwrap_or(1)
    }

    pub(super) fn retry_pause(&self) -> Duration {
        self.options.retry_pause.unwrap_or(DEFAULT_RETRY_PAUSE)
    }

    /// Whether both have the same expressions and zone. The past ticks of another schedule were never due.
    pub(super) fn has_schedule_of(&self, other: &Self) -> bool {
        self.schedule.expression() == other.schedule.expression()
            && self.schedule.time_zone() == other.schedule.time_zone()
            && self.schedule.is_zone_implied() == other.schedule.is_zone_implied()
    }

    /// Whether both differ at most in their cron expressions.
    pub(super) fn runs_like(&self, other: &Self) -> bool {
        let options = |entry: &Self| Options { seconds: false, time_zone: None, ..entry.options.clone() };
        (&self.launch, &self.input, options(self), self.schedule.time_zone())
            == (&other.launch, &other.input, options(other), other.schedule.time_zone())
    }

    fn check(&self) -> Result<(), String> {
        let (lease_flags, command_flags) = self.launch.flags().map_err(|error| error.to_string())?;
        if self.options.runs_at_once() > 1 && self.attempts() > 1 {
            // Only a lock that one run holds alone shows that the run has vanished.
            return Err(
                "a job with --overlap has one attempt per tick and cannot be retried; give it either --attempts \
                1 or --overlap=1"
                    .into(),
            );
        }
        check_retry_pause(self.attempts(), self.retry_pause(), self.launch.max_hold)?;
        if serde_json::to_vec(&self.launch).map_or(true, |json| json.len() > MAX_LAUNCH_BYTES) {
            return Err(format!(
                "the command and the variables exceed the limit of {} KiB; move them into a script",
                MAX_LAUNCH_BYTES / 1024
            ));
        }
        command_flags.refusal(&lease_flags).map_or(Ok(()), Err)
    }
}

impl Reader<'_> {
    fn read(&mut self, line: &str) -> Result<(), String> {
        let is_job = line.starts_with(|c: char| c.is_ascii_digit() || c == '*' || c == '@');
        let options = options_in(line);
        if line.contains('\0') || line.contains('\u{fffd}') && (options.is_some() || !line.starts_with('#')) {
            return Err("this is not text in UTF-8; save the file in that encoding".into());
        }

        let is_remark = line.starts_with('#') && options.is_none();
        let follows_remark = std::mem::replace(&mut self.is_remark, is_remark);
        match self.comment {
            Some((_, above)) if is_remark && has_schedule(line) => {
                self.comment = None;
                self.warn(&format!("this job is commented out, so its options in line {above} have no effect"));
            }
            // A remark before an empty line may stand in the place of a deleted job.
            Some((_, above)) if !is_job && !is_remark && (follows_remark || !line.is_empty()) => {
                return Err(format!(
                    "the options in line {above} must be on a single line, directly above their job; move or remove \
                     them"
                ));
            }
            _ => {}
        }

        if let Some(options) = options {
            self.comment = Some((Comment::read(options)?, self.line));
        } else if is_job {
            self.add_job(line)?;
        } else if !line.is_empty() && !line.starts_with('#') {
            self.set_variable(line)?;
        } else if line.trim_start_matches(['#', ' ', '\t']).starts_with("fencepost --") {
            self.warn(
                "this is a plain comment, so its options are ignored; write `# fencepost:` with a colon to apply them",
            );
        }
        Ok(())
    }

    fn set_variable(&mut self, line: &str) -> Result<(), String> {
        let is_name =
            |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c));
        // The message does not quote the line, which can have a password.
        let Some((name, value)) = line.split_once('=').filter(|(name, _)| is_name(name.trim_end())) else {
            return Err("this line is not a job, a variable or a comment; keep each job on one line, and write \
                variables as NAME=VALUE, without `export`"
                .into());
        };
        let (name, value) = (name.trim_end(), value.trim_start());
        let value =
            ['"', '\''].iter().find_map(|quote| value.strip_prefix(*quote)?.strip_suffix(*quote)).unwrap_or(value);

        match name {
            "FENCEPOST_STORE" | "FENCEPOST_NAMESPACE" => {
                return Err(format!(
                    "{name} cannot be set in a crontab, because all jobs share one client; set it in the environment \
                     of `fencepost cron` instead"
                ));
            }
            "SHELL" if value.is_empty() || value.contains(char::is_whitespace) => {
                return Err("SHELL must name one program without arguments, such as /bin/bash".into());
            }
            "CRON_TZ" if !value.is_empty() => drop(Schedule::new("@daily", value).map_err(|error| error.to_string())?),
            "MAILTO" if !value.is_empty() => {
                self.warn(
                    "`fencepost cron` sends no mail, so MAILTO has no effect; the jobs' output goes to its log, and \
                     `fencepost jobs --check` or the alerts can report failures",
                );
            }
            "RANDOM_DELAY" => self.warn("RANDOM_DELAY has no effect; to delay a job, begin its command with `sleep`"),
            _ if [format!("${name}"), format!("${{{name}}}")].iter().any(|own| value.contains(own)) => {
                self.warn(&format!(
                    "${name} is not replaced with its value here, just as in cron; write out the whole value"
                ));
            }
            _ => {}
        }

        self.variables.insert(name.to_owned(), value.to_owned());
        Ok(())
    }

    fn add_job(&mut self, line: &str) -> Result<(), String> {
        self.job_lines += 1;
        if self.job_lines > MAX_JOBS {
            return Err(format!("a crontab can have at most {MAX_JOBS} job lines"));
        }

        let (Comment { name, options }, _) = self.comment.take().unwrap_or_default();
        let time_zone = options.time_zone.clone().or_else(|| self.variable("CRON_TZ"));
        let options = Options { time_zone, ..options }.or(self.defaults.clone());
        let (expression, command) = split_schedule(line, options.seconds)?;
        let schedule = schedule(expression, &options).map_err(|error| {
            // The error quotes the expression, and an argument can be a password.
            if has_argument(expression) { "a job needs five time fields before its command".into() } else { error }
        })?;

        let command = first_word::without_user(command, self.variables.get("PATH").map(String::as_str))?;
        let default_name = if name.is_some() { job_name::default_name(command) } else { self.name_for(command) };
        if name.is_none() {
            self.crontab.unnamed.push((default_name.clone(), self.line));
        }
        let (shell_line, input) = shell::split_input(command);
        if shell_line.trim().is_empty() || shell_line.starts_with('#') {
            return Err("the schedule has no command after it".into());
        }

        let launch = Launch {
            name: name.map_or_else(|| default_name.clone(), |name| name.to_string()),
            command: vec![self.variable("SHELL").unwrap_or_default(), "-c".into(), shell_line],
            variables: self.user_variables.iter().cloned().chain(self.variables.clone()).collect(),
            directory: self.variable("HOME"),
            mode: options.mode(),
            ttl: options.ttl.unwrap_or(Ttl::DEFAULT).get(),
            max_hold: options.max_hold,
            grace: options.grace,
        };

        let variables = self.variables.clone();
        let entry =
            Entry { line: self.line, default_name, schedule, launch, input, variables, options, loaded_unix_ms: 0 };
        entry.check()?;
        self.warn_of_traps(&entry);
        self.insert(entry)
    }

    /// The name of a line without `--name`. It differs from that of an earlier line with the same command if a variable
    /// has changed in between.
    fn name_for(&self, command: &str) -> String {
        let name = job_name::default_name(command);
        let Some(first) = self.crontab.entries.get(&name) else { return name };
        let changed = self.variables.iter().filter(|(variable, value)| first.variables.get(*variable) != Some(value));
        job_name::name_with_variables(command, changed)
    }

    fn warn_of_traps(&mut self, entry: &Entry) {
        entry.schedule.warnings(wall_unix_ms(&BootClock)).iter().for_each(|warning| self.warn(warning));
        if entry.input.is_some() {
            self.warn(
                r"as in cron, the command ends at the first %, and the rest is its input; for a percent sign, write \%",
            );
        }

        let command = entry.launch.command.last().map_or("", String::as_str);
        let shell = self.variable("SHELL").unwrap_or_default();
        traps::bash_forms(&shell, command, "set SHELL=/bin/bash").iter().for_each(|warning| self.warn(warning));
        if command.contains("fencepost run") && command.split_whitespace().any(|word| word == entry.launch.name) {
            self.warn("the job already holds its lock, so this `fencepost run` would wait for itself; remove it");
        }
        if command.contains("# fencepost:") {
            self.warn("options after the command have no effect; write them in a line above the job");
        }

        let zone = entry.schedule.time_zone();
        if entry.options.time_zone.is_none() && self.variable("TZ").is_some_and(|stated| stated != zone) {
            self.warn(&format!(
                "TZ applies only to the command, so the schedule is still in {zone}; set CRON_TZ to change the \
                 schedule's time zone"
            ));
        }
    }

    fn insert(&mut self, mut entry: Entry) -> Result<(), String> {
        if let Some(first) = self.crontab.entries.get(&entry.launch.name) {
            if !first.runs_like(&entry) {
                return Err(format!(
                    "line {} already defines the job {:?} with a different command, option or variable; give one of \
                     them its own name with `# fencepost: --name NAME`",
                    first.line, entry.launch.name
                ));
            }

            let mut expressions: Vec<_> =
                first.schedule.expression().split("; ").chain([entry.schedule.expression()]).collect();
            let is_repeated = first.schedule.expression().split("; ").any(|known| known == entry.schedule.expression());
            expressions.sort_unstable();
            expressions.dedup();
            entry = Entry { line: first.line, schedule: schedule(&expressions.join(";"), &entry.options)?, ..entry };
            if is_repeated {
                self.warn(
                    "this line repeats an earlier one, so the job runs only once; to run both, give one of them \
                    a --name",
                );
            }
        }

        self.crontab.entries.insert(entry.launch.name.clone(), entry);
        Ok(())
    }

    fn variable(&self, name: &str) -> Option<String> {
        self.variables.get(name).filter(|value| !value.is_empty()).cloned()
    }

    fn warn(&mut self, warning: &str) {
        self.crontab.warnings.push(format!("line {}: {warning}", self.line));
    }
}

fn schedule(expression: &str, options: &Options) -> Result<Schedule, String> {
    let schedule =
        options.time_zone.as_ref().map_or_else(|| Schedule::local(expression), |zone| Schedule::new(expression, zone));
    schedule.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests;
