// What to do about a failed job: where its output is, and the command that runs it again.

/** How long a button says that its command has been copied. */
const COPIED_MS = 3000;

/** The last command that was copied, with the label of its button. */
let copied;

/** Quotes a word for sh and for fish, in which a backslash is special even between single quotes. */
const shellWord = (word) => (/^[\w@+:,./-]+$/.test(word) ? word : `'${word.replace(/['\\]/g, "'\\$&'")}'`);

/** `null` unless the job waits for somebody to act. The line of a replaced job has another name now. */
function drawAdvice(job) {
  const failure = failureOf(job);
  if (!failure || job.replaced_by || !(job.failed_run || job.pause)) return null;
  return keyed("advice", make("div", "advice", !failure.stderr && drawWhereOutputIs(failure), ...drawHowToRun(job, failure)));
}

function drawWhereOutputIs(run) {
  const log = ["No output was kept, so read the log ", ...(clientOf(run) ? ["of ", written(clientOf(run))] : ["on ", written(run.host)]), "."];
  // The flag is for commands, and a run that vanishes records nothing.
  const flag = run.exit_code !== null && !clientOf(run) ? [" Only a job with ", code("--keep-stderr"), " shows its errors here."] : [];
  return make("p", "", ...log, ...flag);
}

function drawHowToRun(job, run) {
  if (!job.schedule || clientOf(run)) return [make("p", "", "To run it again, repeat the command or call that started it.")];

  // Any client of the store can write the path, so it must not pass for a flag.
  const file = job.crontab?.startsWith("/") ? shellWord(job.crontab) : null;
  const name = nameOf(job);
  const command = plain(`fencepost cron ${file ?? "FILE"} --run${name.startsWith("-") ? "=" : " "}${shellWord(name)}`);
  const intro = file ? "To run it again, use this command" : "If a crontab has this job, replace FILE by its path and run this command";
  const button = make("button", "copy", copied?.command === command ? copied.label : "Copy");
  return [
    make("p", "", `${intro} as the user `, written(run.user), " on ", written(run.host), ", with the job's usual store and flags:"),
    make("p", "command", code(command), button),
  ];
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
