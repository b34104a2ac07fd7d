// The view of the jobs. The service decides which of them need attention, as it does for the alerts.

/** The most jobs that are drawn. The filter looks at all of them. */
const MAX_JOBS = 200;
const PROBLEMS = { failed: "failed", overdue: "overdue", too_long: "runs too long", future_tick: "tick in the future", conflict: "hosts disagree" };
/** The form of the names that `fencepost cron` generates. */
const GENERATED_NAME = /^[\w.+-]*-[0-9a-f]{8}$/;

/** These terms find the jobs that are in this state now, and not those with such a run in their history. */
const STATES = ["failed", "overdue", "paused", "running", "succeeded"];

const jobs = new Feed(async () => (await askForJson("v1/jobs")).map((job) => new Job(job)));

const needsAttention = (job) => job.problems.length > 0;
const problemsOf = (job) => job.problems.map((problem) => PROBLEMS[problem] ?? problem);

/** A job as the service has sent it, with the texts for the filter. They are made when it first needs them. */
class Job {
  #rowText;
  #text;

  constructor(fields) {
    Object.assign(this, fields);
  }

  get rowText() {
    this.#rowText ??= searchable(this, ...[drawJobName(this), drawShownRuns(this), drawNextRun(this), drawAdvice(this)].map(textOf));
    return this.#rowText;
  }

  textFor(term) {
    if (STATES.includes(term)) return searchable(this, ...problemsOf(this), this.pause && "paused", ...shownRunsOf(this).map(outcomeOf));
    this.#text ??= searchable(this, this.rowText, textOf(drawResumption(this)), ...this.runs.flatMap((run) => linesOf(run, this.schedule)));
    return this.#text;
  }
}

function drawTroubled() {
  const troubled = (jobs.entries ?? []).filter(needsAttention).length;
  const isOld = jobs.entries !== undefined && !jobs.isCurrent;
  $("troubled").hidden = !troubled && !isOld;
  $("troubled").classList.toggle("problem", !isOld);
  $("troubled").title = isOld ? "The list of jobs is out of date" : "Jobs that need attention";
  setText("troubled", isOld ? "?" : String(troubled));
}

function drawJobs(filter) {
  const all = jobs.entries ?? [];
  const found = filter.find(all, (a, b) => needsAttention(b) - needsAttention(a));
  update($("jobs"), found.slice(0, MAX_JOBS).map((job) => drawJob(job, filter)));
  $("jobs").classList.toggle("stale", !jobs.isCurrent);

  const recorders = "fencepost cron records its jobs, and so does fencepost run with --schedule, --once-per or --record.";
  const empty = seesAllNames ? `No job has a recorded run. ${recorders}` : "No job that this token may see has a recorded run";
  const none = all.length ? filter.describeMiss("job") : empty;
  setText("jobs-note", found.length || !jobs.entries ? "" : none);
  const attention = found.filter(needsAttention).length;
  const cut = found.length > MAX_JOBS ? `; the page shows the first ${MAX_JOBS}` : "";
  const counts = `${countOf(found.length, all.length, "job")}, ${attention} ${attention === 1 ? "needs" : "need"} attention${cut}`;
  setText("count", jobs.entries ? counts : "");
}

function drawJob(job, filter) {
  const key = `job ${job.name}`;
  const summary = make("summary", "", drawJobName(job), drawShownRuns(job), drawNextRun(job), drawStrip(job));
  const runs = () => make("ol", "runs", ...job.runs.map((run) => drawRun(run, job.schedule)));
  const details = disclosure(key, "", summary, () => make("div", "", drawAdvice(job), drawResumption(job), runs()));
  // The advice stays right below the summary, so in an open row it is a part of the details.
  const whileClosed = opened.has(key) ? [] : [drawAdvice(job), drawMatch(job, filter)];
  const row = keyed(job.name, make("div", "job", details, drawPauseButton(job), ...whileClosed));
  row.dataset.name = nameOf(job);
  return row;
}

function drawJobName(job) {
  const { pause, schedule, time_zone, period_ms } = job;
  const badges = problemsOf(job).flatMap((problem) => [" ", make("b", "badge problem", problem)]);
  if (pause) badges.push(" ", make("b", "badge paused", "paused"));
  const period = period_ms === null ? "no schedule" : `once per ${span(period_ms)}`;
  const timing = schedule ? [code(schedule), " ", written(time_zone ?? "")] : [period];
  const name = make("strong", "", writtenName(nameOf(job)));
  return make("span", "name", name, ...badges, make("small", "", ...timing), note(job.conflict), drawEditHint(job));
}

/** The same advice as that of `fencepost jobs`, for a job whose crontab line has no `--name`. */
function drawEditHint(job) {
  const name = nameOf(job);
  const successor = shown(job, "replaced_by");
  if (successor) {
    return make("small", "", "Its crontab line is now the job ", written(successor), ", and its alarm clears once that job succeeds.");
  }

  const origin = shown(job, "pause_inherited_from");
  if (origin) {
    const cause = ["It has inherited the pause of ", written(origin), ", since its crontab line looks like an edit of that job's. "];
    const cure = ["If it is another job, resume it, and give different crontabs their own ", code("--namespace"), "."];
    return make("small", "", ...cause, ...cure);
  }

  const isOrphan = GENERATED_NAME.test(name) && job.problems.includes("overdue") && !job.unnamed_in_crontab;
  if (!isOrphan) return null;
  const cure = ["run ", code(`fencepost forget-job ${name}`), ", and give the line a ", code("--name"), "."];
  return make("small", "", "No running host is known to have its crontab line. If you edited that line, which renames the job, ", ...cure);
}

function drawNextRun(job) {
  const { next_due_unix_ms: due, pause, attempts_left } = job;
  if (pause) {
    const until = `paused until ${shortMoment(pause.until_unix_ms)}`;
    return make("span", "next", until, note(`by ${clientOf(pause) ?? `${pause.user}@${pause.host}`}`), note(shown(pause, "reason")));
  }
  if (due === null || !jobs.isCurrent) return make("span", "next");
  if (since(due) >= 0) return make("span", "next", `due ${span(since(due))} ago`, note(shortMoment(due)));

  // The store knows neither the retry pause, nor whether a host is there to make the next attempt.
  const mayRetry = attempts_left > 0 && job.runs.length > 0 && hasFailed(job.runs[0]);
  const retry = mayRetry && `a retry may come first: ${count(attempts_left, "attempt")} left`;
  return make("span", "next", `next ${job.schedule ? "tick " : ""}in ${span(-since(due))}`, note(shortMoment(due)), note(retry));
}

function drawResumption({ resumed }) {
  return resumed && make("p", "resumed faint", written(`${shown(resumed, "by")} ended its last pause on ${moment(resumed.at_unix_ms)}`));
}

/** Says why the filter has found a job, if the text is in a run that the closed row doesn't show. */
function drawMatch(job, filter) {
  const hidden = filter.isEmpty ? filter : filter.missingFrom(job.rowText);
  if (hidden.isEmpty) return null;
  for (const run of job.runs) {
    const line = linesOf(run, job.schedule).find((text) => hidden.matchesAny(folded(text)));
    if (line) return make("small", "match", `Found in the run of ${shortMoment(run.started_unix_ms)}: `, written(shortened(line)));
  }
  return null;
}
