// The view of the jobs. The service decides which of them need attention, as it does for the alerts.

/** The most jobs that are drawn. The filter looks at all of them. */
const MAX_JOBS = 200;
const PROBLEMS = { failed: "failed", overdue: "overdue", too_long: "runs too long", future_tick: "tick in the future", conflict: "hosts disagree" };
/** The form of the names that `fencepost cron` generates. */
const GENERATED_NAME = /^[\w.+-]*-[0-9a-f]{8}$/;

const jobs = new Feed(async () => (await askForJson("v1/jobs")).map((job) => ({ ...job, text: textOfJob(job) })));

const needsAttention = (job) => job.problems.length > 0;
const problemsOf = (job) => job.problems.map((problem) => PROBLEMS[problem] ?? problem);
/** Of several runs at a time, the oldest is the one that may hang. */
const lastRunOf = ({ runs }) => runs.findLast((run) => run.outcome === "running") ?? runs[0];
const outcomeOf = (run) => run.outcome.replace("_", " ");
const causeOf = (run) => shown(run, "reason") ?? shown(run, "stderr")?.split("\n").at(-1).trim().slice(0, 200);
const exitCodeOf = (run) => run.exit_code > 0 && `exit code ${run.exit_code}`;
const runTime = (ms) => (ms < 1000 ? `${Math.max(0, Math.floor(ms))} ms` : span(ms));
/** A client of the service comes before the service, whose process holds the lock for it. */
const runnerOf = (run) => (clientOf(run) ? `${clientOf(run)} via ${processOf(run)}` : processOf(run));
const manualNote = (run, schedule) => schedule && run.tick_unix_ms === null && "manual run";
/** In an old list, "5 s ago" would pass for the latest news, so it gets the time of day instead. */
const ago = (unixMs) => (jobs.isCurrent ? `${span(since(unixMs))} ago` : `on ${moment(unixMs)}`);

/** The filter finds a job by its state, its last run, and the hosts of all its runs. */
function textOfJob(job) {
  const run = lastRunOf(job);
  const last = run ? [outcomeOf(run), exitCodeOf(run), causeOf(run)] : [];
  return searchable(job, ...problemsOf(job), job.pause && "paused", ...last, ...new Set(job.runs.map(about)));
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
  update($("jobs"), found.slice(0, MAX_JOBS).map(drawJob));
  $("jobs").classList.toggle("stale", !jobs.isCurrent);

  const none = all.length ? "No job matches the filter" : "No job has a recorded run. fencepost cron records its jobs, and so does fencepost run with --schedule, --once-per or --record.";
  setText("jobs-note", found.length || !jobs.entries ? "" : none);
  const attention = found.filter(needsAttention).length;
  const cut = found.length > MAX_JOBS ? `; the page shows the first ${MAX_JOBS}` : "";
  const counts = `${countOf(found.length, all.length, "job")}, ${attention} ${attention === 1 ? "needs" : "need"} attention${cut}`;
  setText("count", jobs.entries ? counts : "");
}

function drawJob(job) {
  const summary = make("summary", "", drawJobName(job), drawLastRun(job), drawNextRun(job), drawStrip(job));
  const drawRuns = () => make("ol", "runs", ...job.runs.map((run) => drawRun(run, job.schedule)));
  const row = disclosure(`job ${job.name}`, "job", summary, drawRuns);
  row.dataset.name = nameOf(job);
  return row;
}

const note = (text) => text && make("small", "", written(text));

function drawJobName(job) {
  const { pause, schedule, time_zone, period_ms } = job;
  const badges = problemsOf(job).flatMap((problem) => [" ", make("b", "badge problem", problem)]);
  if (pause) badges.push(" ", make("b", "badge paused", "paused"));
  const period = period_ms === null ? "no schedule" : `once per ${span(period_ms)}`;
  const timing = schedule ? [make("code", "", written(schedule)), " ", written(time_zone ?? "")] : [period];
  const name = make("strong", "", writtenName(nameOf(job)));
  return make("span", "name", name, ...badges, make("small", "", ...timing), note(job.conflict), drawEditHint(job));
}

/** The same advice as that of `fencepost jobs`, for a job whose crontab line has no `--name`. */
function drawEditHint(job) {
  const name = nameOf(job);
  const code = (text) => make("code", "", written(text));
  const successor = shown(job, "replaced_by");
  if (successor) {
    return make("small", "", "Its crontab line is now the job ", written(successor), ", and its alarm clears once that job succeeds.");
  }

  const origin = shown(job, "pause_inherited_from");
  if (origin) {
    const cause = ["It has inherited the pause of ", written(origin), ", since its crontab line looks like an edit of that job's. "];
    const cure = ["If it is another job, run ", code(`fencepost resume-job ${name}`), ", and give different crontabs their own ", code("--namespace"), "."];
    return make("small", "", ...cause, ...cure);
  }

  const isOrphan = GENERATED_NAME.test(name) && job.problems.includes("overdue") && !job.unnamed_in_crontab;
  if (!isOrphan) return null;
  const cure = ["run ", code(`fencepost forget-job ${name}`), ", and give the line a ", code("--name"), "."];
  return make("small", "", "No running host is known to have its crontab line. If you edited that line, which renames the job, ", ...cure);
}

function drawLastRun(job) {
  const run = lastRunOf(job);
  if (!run) return make("span", "last faint", "no recorded run");
  const runningFor = jobs.isCurrent ? `for ${span(since(run.started_unix_ms))}` : `since ${moment(run.started_unix_ms)}`;
  const when = run.outcome === "running" ? runningFor : ago(run.ended_unix_ms ?? run.started_unix_ms);
  const where = `on ${clientOf(run) ? runnerOf(run) : run.host}`;
  const success = job.last_success ? `last success ${ago(job.last_success.ended_unix_ms)}` : "no success yet";
  const lines =
    run.outcome === "succeeded"
      ? [`took ${runTime(durationOf(run))} ${where}`, causeOf(run)]
      : [[exitCodeOf(run), where].filter(Boolean).join(" "), causeOf(run), success];
  return make("span", "last", make("b", run.outcome, outcomeOf(run)), ` ${when}`, ...[manualNote(run, job.schedule), ...lines].map(note));
}

function drawNextRun({ next_due_unix_ms: due, pause }) {
  if (pause) {
    const until = `paused until ${shortMoment(pause.until_unix_ms)}`;
    return make("span", "next", until, note(`by ${pause.user}@${pause.host}`), note(shown(pause, "reason")));
  }
  if (due === null || !jobs.isCurrent) return make("span", "next");
  const when = since(due) < 0 ? `next in ${span(-since(due))}` : `due ${span(since(due))} ago`;
  return make("span", "next", when, note(shortMoment(due)));
}

/** `null` if the run has no known end. In an old list, nobody knows whether it is still running. */
function durationOf(run) {
  if (run.outcome === "running") return jobs.isCurrent ? since(run.started_unix_ms) : null;
  return run.ended_unix_ms === null ? null : run.ended_unix_ms - run.started_unix_ms;
}

function factsOf(run, schedule) {
  const duration = durationOf(run);
  const attempt = run.attempt > 1 && `attempt ${run.attempt}`;
  return facts(manualNote(run, schedule), duration !== null && runTime(duration), exitCodeOf(run), attempt, runnerOf(run));
}

function drawStrip({ runs, schedule }) {
  const longest = Math.max(1, ...runs.map(durationOf));
  const bars = runs.slice(0, 20).map((run) => {
    const bar = make("span", run.outcome);
    bar.style.height = `${20 + (80 * (durationOf(run) ?? longest)) / longest}%`;
    bar.title = plain(facts(moment(run.started_unix_ms), outcomeOf(run), factsOf(run, schedule)));
    return bar;
  });
  return make("span", "strip", ...bars.reverse());
}

function drawRun(run, schedule) {
  const lines = shown(run, "stderr")?.split("\n") ?? [];
  const stderr = run.stderr && make("pre", "stderr", ...lines.flatMap((line) => [written(line.replaceAll("\t", "    ")), "\n"]));
  const details = make("span", "", written(factsOf(run, schedule)), note(shown(run, "reason")), stderr);
  const line = make("li", "", make("time", "", moment(run.started_unix_ms)), " ", make("b", run.outcome, outcomeOf(run)), " ", details);
  return keyed(`${run.started_unix_ms} ${processOf(run)}`, line);
}
