// The view of the jobs. The service decides which of them need attention, as it does for the alerts.

/** The most jobs that are drawn. The filter looks at all of them. */
const MAX_JOBS = 200;
const PROBLEMS = { failed: "failed", overdue: "overdue", too_long: "runs too long", future_tick: "tick in the future", conflict: "hosts disagree" };
/** The form of the names that `fencepost cron` generates. */
const GENERATED_NAME = /^[\w.+-]*-[0-9a-f]{8}$/;

const jobs = new Records("jobs");

const needsAttention = (job) => job.problems.length > 0;
const outcomeOf = (run) => run.outcome.replace("_", " ");
const runTime = (ms) => (ms < 1000 ? `${Math.max(0, Math.floor(ms))} ms` : span(ms));
/** A client of the service comes before the service, whose process holds the lock for it. */
const runnerOf = (run) => (clientOf(run) ? `${clientOf(run)} via ${process(run)}` : process(run));
const manualNote = (run, schedule) => schedule && run.tick_unix_ms === null && "manual run";
const shortMoment = (unixMs) =>
  new Date(unixMs).toLocaleString("en-GB", { weekday: "short", day: "numeric", month: "short", hour: "2-digit", minute: "2-digit", timeZoneName: "short" });

function durationOf(run) {
  if (run.outcome === "running") return since(run.started_unix_ms);
  return run.ended_unix_ms === null ? null : run.ended_unix_ms - run.started_unix_ms;
}

function factsOf(run, schedule) {
  const duration = durationOf(run);
  const facts = [manualNote(run, schedule), duration !== null && runTime(duration), run.exit_code && `exit code ${run.exit_code}`];
  return [...facts, run.attempt > 1 && `attempt ${run.attempt}`, runnerOf(run)].filter(Boolean).join(" · ");
}

function drawRun(run, schedule) {
  const facts = make("span", "", written(factsOf(run, schedule)));
  if (run.reason) facts.append(make("small", "", written(shown(run, "reason"))));
  if (run.stderr) facts.append(make("pre", "stderr", ...shown(run, "stderr").split("\n").flatMap((line) => [written(line.replaceAll("\t", "    ")), "\n"])));
  return make("li", "", make("time", "", moment(run.started_unix_ms)), " ", make("b", run.outcome, outcomeOf(run)), " ", facts);
}

function drawStrip({ runs, schedule }) {
  const longest = Math.max(1, ...runs.map(durationOf));
  const bars = runs.slice(0, 20).map((run) => {
    const bar = make("span", run.outcome);
    bar.style.height = `${20 + (80 * (durationOf(run) ?? longest)) / longest}%`;
    bar.title = plain([moment(run.started_unix_ms), outcomeOf(run), factsOf(run, schedule)].join(" · "));
    return bar;
  });
  return make("span", "strip", ...bars.reverse());
}

function drawName(job) {
  const { problems, pause, schedule, time_zone, period_ms } = job;
  const name = nameOf(job), origin = shown(job, "pause_inherited_from");
  const badges = problems.flatMap((problem) => [" ", make("b", "badge problem", PROBLEMS[problem] ?? problem)]);
  if (pause) badges.push(" ", make("b", "badge paused", "paused"));
  const period = period_ms === null ? "no schedule" : `once per ${span(period_ms)}`;
  const timing = schedule ? [make("code", "", written(schedule)), " ", written(time_zone ?? "")] : [period];
  const lines = [make("small", "", ...timing)];
  if (GENERATED_NAME.test(name) && problems.includes("overdue")) {
    const cure = ["If so, run ", make("code", "", `fencepost forget-job ${name}`), ", and give the line a ", make("code", "", "--name"), "."];
    lines.push(make("small", "", "Its crontab line may have been edited, which renames the job. ", ...cure));
  }
  if (job.conflict) lines.push(make("small", "", written(job.conflict)));
  if (origin) {
    const cause = ["It has inherited the pause of ", written(origin), ", since its crontab line looks like an edit of that job's. "];
    const resume = make("code", "", "fencepost resume-job ", written(name));
    const cure = ["If it is another job, run ", resume, ", and give different crontabs their own ", make("code", "", "--namespace"), "."];
    lines.push(make("small", "", ...cause, ...cure));
  }
  return make("span", "name", make("strong", "", written(name)), ...badges, ...lines);
}

function drawLastRun({ runs, last_success, schedule }) {
  // Of several runs at a time, the oldest is the one that may hang.
  const run = runs.findLast((run) => run.outcome === "running") ?? runs[0];
  if (!run) return make("span", "last faint", "no recorded run");
  const age = span(since(run.started_unix_ms));
  const when = run.outcome === "running" ? ` for ${age}` : ` ${span(since(run.ended_unix_ms ?? run.started_unix_ms))} ago`;
  const success = last_success ? `last success ${span(since(last_success.ended_unix_ms))} ago` : "no success yet";
  const cause = shown(run, "reason") ?? shown(run, "stderr")?.split("\n").at(-1).trim().slice(0, 200);
  const where = clientOf(run) ? runnerOf(run) : run.host;
  const more = run.outcome === "succeeded" ? [`took ${runTime(durationOf(run))} on ${where}`, cause] : [`on ${where}`, cause, success];
  const lines = [manualNote(run, schedule), ...more].filter(Boolean).map((line) => make("small", "", written(line)));
  return make("span", "last", make("b", run.outcome, outcomeOf(run)), when, ...lines);
}

function drawNextRun({ next_due_unix_ms: due, pause }) {
  if (pause) {
    const lines = [`by ${pause.user}@${pause.host}`, shown(pause, "reason")].filter(Boolean);
    const until = `paused until ${shortMoment(pause.until_unix_ms)}`;
    return make("span", "next", until, ...lines.map((line) => make("small", "", written(line))));
  }
  if (due === null) return make("span", "next");
  const when = since(due) < 0 ? `next in ${span(-since(due))}` : `due ${span(since(due))} ago`;
  return make("span", "next", when, make("small", "", shortMoment(due)));
}

function drawJob(row, job) {
  // Drawing again would end a selection of text.
  if (row.job === job) return;
  row.job = job;
  row.firstChild.replaceChildren(drawName(job), drawLastRun(job), drawNextRun(job), drawStrip(job));
  row.lastChild.replaceChildren(...job.runs.map((run) => drawRun(run, job.schedule)));
}

function drawJobs(matches) {
  const all = jobs.entries ?? [], list = $("jobs");
  const troubled = all.filter(needsAttention).length;
  $("troubled").hidden = !troubled;
  $("troubled").textContent = troubled;
  if (view !== "jobs") return;
  const found = all.filter((job) => matches(textOf(job, ...job.runs.slice(0, 1))));
  found.sort((a, b) => needsAttention(b) - needsAttention(a));
  // A row stays the same element, so that it stays open and keeps the focus.
  const known = new Map([...list.children].map((row) => [row.job.name, row]));
  const drawn = found.slice(0, MAX_JOBS).map((job) => {
    const row = known.get(job.name) ?? make("details", "job", make("summary", ""), make("ol", "runs"));
    row.dataset.name = nameOf(job);
    drawJob(row, job);
    return row;
  });
  if (drawn.length !== known.size || drawn.some((row, place) => row !== list.children[place])) list.replaceChildren(...drawn);
  const none = all.length ? "No job matches the filter" : "No job has a recorded run. fencepost cron records its jobs, and so does fencepost run with --schedule, --once-per or --record.";
  list.classList.toggle("stale", jobs.failure !== "");
  setText("jobs-note", jobs.failure || (found.length || !jobs.entries ? "" : none));
  const part = found.length < all.length ? `${found.length.toLocaleString("en")} of ` : "";
  const cut = found.length > MAX_JOBS ? `; the page shows the first ${MAX_JOBS}` : "";
  const attention = found.filter(needsAttention).length;
  setText("count", `${part}${count(all.length, "job")}, ${attention} ${attention === 1 ? "needs" : "need"} attention${cut}`);
}
