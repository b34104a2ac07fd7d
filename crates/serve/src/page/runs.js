// The runs of a job: the ones that its row shows, the bars, and the list that the user can open.

/** Lines that runtimes print after an error, and lines that have only brackets or a caret. */
const NO_CAUSE = /^(Node\.js v\d|note: .*RUST_BACKTRACE|[Ss]tack (back)?trace:|#\d+ |[^\p{L}\p{N}]*$)/u;
/** Go doesn't indent the functions of its stack trace. */
const GO_PANIC = /^(panic|fatal error): /;
/** The exit codes of a process that a signal has ended, for the signals whose numbers are the same on every system. */
const SIGNALS = { 129: "HUP", 130: "INT", 131: "QUIT", 132: "ILL", 134: "ABRT", 137: "KILL", 139: "SEGV", 141: "PIPE", 143: "TERM" };

const isRunning = (run) => run.outcome === "running";
const hasFailed = (run) => !isRunning(run) && run.outcome !== "succeeded";
const idOf = (run) => `${run.started_unix_ms} ${processOf(run)}`;
const outcomeOf = (run) => run.outcome.replace("_", " ");
const exitCodeOf = (run) => run.exit_code > 0 && `exit code ${run.exit_code}`;
const signalOf = (run) => SIGNALS[run.exit_code] && `probably killed by the signal ${SIGNALS[run.exit_code]}`;
const stderrOf = (run) => shown(run, "stderr")?.split("\n") ?? [];
const runTime = (ms) => (ms < 1000 ? `${Math.max(0, Math.floor(ms))} ms` : span(ms));
/** A client of the service comes before the service, whose process holds the lock for it. */
const runnerOf = (run) => (clientOf(run) ? `${clientOf(run)} via ${processOf(run)}` : processOf(run));
const manualNote = (run, schedule) =>
  run.rerun ? `rerun of ${shortMoment(run.tick_unix_ms)}` : schedule && run.tick_unix_ms === null && "manual run";
/** In an old list, "5 s ago" would pass for the latest news, so it gets the time of day instead. */
const ago = (unixMs) => (jobs.isCurrent ? `${span(since(unixMs))} ago` : `on ${moment(unixMs)}`);

/** The run that raises the alarm. During a retry or a pause there is no alarm, but the last failure still matters. */
function failureOf(job) {
  const ended = job.runs.find((run) => !isRunning(run));
  return job.failed_run ?? (ended && hasFailed(ended) ? ended : undefined);
}

/** The failure, and then the current run. Of several runs at a time, the oldest is the one that may hang. */
function shownRunsOf(job) {
  const failure = failureOf(job);
  const current = job.runs.findLast(isRunning) ?? job.runs[0];
  return [failure, !(failure && idOf(failure) === idOf(current)) && current].filter(Boolean);
}

/** The line of stderr that probably has the error: the last one that is not part of a stack trace. */
function causeOf(run) {
  const lines = stderrOf(run);
  const cause = lines.findLast((line) => GO_PANIC.test(line)) ?? lines.findLast((line) => /^\S/.test(line) && !NO_CAUSE.test(line));
  return shortened(cause ?? lines.at(-1) ?? "");
}

function drawShownRuns(job) {
  const runs = shownRunsOf(job);
  if (!runs.length) return make("span", "last faint", "no recorded run");
  const success = job.last_success ? `last success ${ago(job.last_success.ended_unix_ms)}` : "no success yet";
  const hasSuccess = runs.some((run) => run.outcome === "succeeded");
  return make("span", "last", ...runs.map((run) => drawShownRun(run, job.schedule)), !hasSuccess && note(success));
}

function drawShownRun(run, schedule) {
  const took = run.outcome === "succeeded" && `took ${runTime(durationOf(run))}`;
  const where = [took, exitCodeOf(run), `on ${clientOf(run) ? runnerOf(run) : run.host}`].filter(Boolean).join(" ");
  const notes = [manualNote(run, schedule), run.attempt > 1 && `attempt ${run.attempt}`, where, signalOf(run), shown(run, "reason")].map(note);
  const cause = run.stderr && make("small", "cause", written(causeOf(run)));
  return keyed(idOf(run), make("span", "run", make("b", run.outcome, outcomeOf(run)), ` ${timeOf(run)}`, ...notes, cause));
}

function timeOf(run) {
  if (isRunning(run)) return jobs.isCurrent ? `for ${span(since(run.started_unix_ms))}` : `since ${moment(run.started_unix_ms)}`;
  return run.ended_unix_ms === null ? `at an unknown time; it started ${ago(run.started_unix_ms)}` : ago(run.ended_unix_ms);
}

/** `null` if the run has no known end. In an old list, nobody knows whether it is still running. */
function durationOf(run) {
  if (isRunning(run)) return jobs.isCurrent ? since(run.started_unix_ms) : null;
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
  const stderr = run.stderr && make("pre", "stderr", ...stderrOf(run).flatMap((line) => [written(line.replaceAll("\t", "    ")), "\n"]));
  const details = make("span", "", written(factsOf(run, schedule)), note(shown(run, "reason")), stderr);
  const line = make("li", "", make("time", "", moment(run.started_unix_ms)), " ", make("b", run.outcome, outcomeOf(run)), " ", details);
  return keyed(idOf(run), line);
}

/** The same as `drawRun` in lines of text, because drawing all runs of all jobs would make the filter slow. */
function linesOf(run, schedule) {
  const first = facts(moment(run.started_unix_ms), outcomeOf(run), factsOf(run, schedule));
  return [first, shown(run, "reason"), ...stderrOf(run)].filter(Boolean);
}
