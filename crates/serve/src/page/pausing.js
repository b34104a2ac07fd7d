// The questions before a job is paused or resumed.

const jobNamed = (name) => jobs.entries?.find((job) => job.name === name);
const describePause = (pause) => `paused until ${shortMoment(pause.until_unix_ms)} by ${calledOf(pause)}`;

class JobQuestion extends Question {
  feed = jobs;

  refresh() {
    this.subject = jobNamed(this.subject.name) ?? this.subject;
  }

  /** A colleague may have set the pause, even while the dialog is open. */
  drawPause(...after) {
    const { pause } = this.subject;
    return pause && make("p", "notice", "It is ", written(describePause(pause)), ...because(pause), ". ", ...after);
  }
}

class PauseQuestion extends JobQuestion {
  verb = "Pause";
  button = "Pause the job";
  fields = ["duration", "reason"];

  drawConsequences() {
    const successor = shown(this.subject, "replaced_by");
    return [
      make("p", "", "All hosts skip its ticks, and it raises no alarm until the pause ends. A run in progress finishes, but is not retried."),
      this.drawPause("Your pause replaces that one."),
      successor && make("p", "notice", "Its crontab line is now the job ", written(successor), ", so pause that one instead."),
      this.subject.unnamed_in_crontab && make("p", "", "Its crontab line has no ", code("--name"), ", so editing the command can end the pause."),
    ];
  }

  async carryOut() {
    // A space between two digits is a typo, which the service has to refuse: "1 30m" must not become 130 minutes.
    const typed = $("duration").value.toLowerCase().replace(/(?<![\d\s])\s+|\s+(?![\d\s])/g, "");
    const duration = typed.replace(/(second|sec|minute|min|hour|hr|day)s?/g, (unit) => unit[0]);
    const pause = await this.post("jobs", "pause", { duration, reason: typedReason() });
    this.enter("done", `The job is paused until ${shortMoment(pause.until_unix_ms)}.`);
  }
}

class ResumeQuestion extends JobQuestion {
  verb = "Resume";
  button = "Resume the job";

  drawConsequences() {
    return [this.drawPause(), make("p", "", "It runs again from its next tick. The ticks that it has skipped are not made up for.")];
  }

  async carryOut() {
    const { resumed } = await this.post("jobs", "resume", {});
    if (resumed) this.enter("done", "The job was resumed.");
    else this.enter("pointless", "The job is not paused any more.");
  }
}

/** Only a schedule has ticks to skip. */
function drawPauseButton(job) {
  if (!job.schedule) return null;
  const verb = job.pause ? "Resume" : "Pause";
  const button = keyed("pause", make("button", verb.toLowerCase(), `${verb} …`));
  button.ariaLabel = `${verb} ${plain(nameOf(job))}`;
  return button;
}

$("jobs").addEventListener("click", ({ target }) => {
  const job = target.matches(".pause, .resume") && jobNamed(target.closest(".job").key);
  if (job) openDialog(target.matches(".pause") ? new PauseQuestion(job) : new ResumeQuestion(job));
});
