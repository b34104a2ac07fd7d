// What to do about a job that has failed or is overdue: where its output is, and the command that runs it again.

/** How long a button says that its command has been copied. */
const COPIED_MS = 3000;

/** The last command that was copied, with the label of its button. */
let copied;

/** Quotes a word for sh and for fish, in which a backslash is special even between single quotes. */
const shellWord = (word) => (/^[\w@+:,./-][\w@+:,./=-]*$/.test(word) ? word : `'${word.replace(/['\\]/g, "'\\$&'")}'`);

/** Any client of the store can write a job's flags, so a command gets only those that can do no harm. */
const KNOWN_FLAG =
  /^--(allowed-delay|attempts|fenced|grace|keep-stderr|max-hold|no-prefix|of|on-lost|overlap|permits|retry-pause|seconds|shared|signal-main-only|time-zone|ttl)(=|$)/;

/** For the same reason, a path must not pass for a flag. */
const pathWord = (path) => (path?.startsWith("/") ? shellWord(path) : null);
const flagWords = (flag, value) => `${flag}${value.startsWith("-") ? "=" : " "}${shellWord(value)}`;
/** The run that shows where the job usually runs. A run by hand may have been anywhere. */
const usualRunOf = (job) => job.runs.find((run) => !run.rerun && !manualNote(run, job.schedule));

/** `null` unless the job waits for somebody to act. The line of a replaced job has another name now. */
function drawAdvice(job) {
  const failure = (job.failed_run || job.pause) && failureOf(job);
  if (job.replaced_by || !(failure || job.problems.includes("overdue"))) return null;
  const output = failure && !failure.stderr && drawWhereOutputIs(failure);
  return keyed("advice", make("div", "advice", output, ...drawHowToRun(job, failure ? "To run it again" : "To make up for it")));
}

function drawWhereOutputIs(run) {
  const cause = run.stderr_empty ? "It wrote nothing to stderr" : "No output was kept";
  const log = [`${cause}, so read the log `, ...(clientOf(run) ? ["of ", written(clientOf(run))] : ["on ", written(run.host)]), "."];
  // The flag is for commands, and a run that vanishes records nothing.
  const lacksFlag = run.exit_code !== null && !clientOf(run) && !run.stderr_empty;
  return make("p", "", ...log, ...(lacksFlag ? [" Only a job with ", code("--keep-stderr"), " shows its errors here."] : []));
}

function drawHowToRun(job, purpose) {
  const { directory, words, where, needsCommand } = wayToRun(job);
  const start = [directory && `cd ${directory} &&`, "fencepost", job.namespace && flagWords("--namespace", job.namespace)];
  const command = plain([...start, ...words].filter(Boolean).join(" "));
  const replace = needsCommand ? "put the job's own command in place of COMMAND, and " : "";
  const button = make("button", "copy", copied?.command === command ? copied.label : "Copy");
  return [make("p", "", `${purpose}, ${replace}run this `, ...where, ":"), make("p", "command", code(command), button)];
}

/** A crontab's line and a command run where they are pasted, whereas a library's job runs in one of its programs. */
function wayToRun(job) {
  const { origin, tick_to_rerun_unix_ms: tickMs } = job;
  const name = nameOf(job);
  const lastName = name.startsWith("-") ? `-- ${shellWord(name)}` : shellWord(name);
  const tick = tickMs !== undefined && `--tick ${new Date(tickMs).toISOString().replace(".000", "")}`;

  const run = usualRunOf(job);
  const directory = pathWord(origin?.directory);
  const flags = (origin?.flags ?? []).filter((flag) => KNOWN_FLAG.test(flag)).map(shellWord);
  const host = run && !clientOf(run) ? ["as the user ", written(run.user), " on ", written(run.host), ", "] : [];
  const where = [...host, `with the job's usual store${directory ? "" : ", directory and flags"}`];

  const crontab = pathWord(job.crontab);
  if (crontab) return { directory, where, words: ["cron", ...flags, crontab, flagWords("--run", name), tick] };

  // The record of an older host has no origin, but only a command has an exit code.
  const isCommand = origin ? origin.subcommand === "run" : run !== undefined && run.exit_code !== null && !clientOf(run);
  if (tick && !isCommand) return { where: ["on any host, with the job's usual store"], words: ["rerun-job", tick, lastName] };

  // If only a run by hand has failed, no tick is left to run again.
  const how = job.schedule && !tick ? "--record" : "--rerun";
  const ownFlags = isCommand ? flags : [];
  return { directory, where, needsCommand: true, words: ["run", how, tick, "--wait 0s", ...ownFlags, lastName, "-- COMMAND"] };
}

/** Copies what the page shows, so that no control character reaches a terminal. */
async function copyCommand(element) {
  const command = element.textContent;
  getSelection().selectAllChildren(element);
  // Browsers offer the clipboard only to pages on HTTPS or localhost.
  const isCopied = await navigator.clipboard?.writeText(command).then(() => true, () => false);
  const feedback = { command, label: isCopied ? "Copied" : "Selected" };
  copied = feedback;
  draw();
  await sleep(COPIED_MS);
  if (copied === feedback) copied = undefined;
}

$("jobs").addEventListener("click", ({ target }) => {
  if (target.matches(".copy")) copyCommand(target.previousElementSibling);
});
