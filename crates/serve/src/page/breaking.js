// The dialog that breaks a lock. A request that has been sent cannot be called back, so each answer goes to the question
// that caused it. If the user has closed that dialog meanwhile, the request and its answer appear above the list.

const OTHER_HOLDERS = "The lock is free now, or its holders have changed. To break it for its new holders, start again from the list.";
const NOTHING_BROKEN = `This request broke nothing. ${OTHER_HOLDERS}`;

/** What the dialog asks, or has asked last. */
let question;
/** The questions whose dialog was closed while their request was under way, until the user dismisses them. */
const leftBehind = new Set();

const holderIds = (lock) => (lock?.holders ?? []).map((holder) => holder.id).sort();

class Question {
  /** "asking", "sending", "broken", "failed" (the user may try again) or "pointless". */
  state = "asking";
  message = "";

  constructor(lock) {
    this.lock = lock;
  }

  get canSend() {
    return this.state === "asking" || this.state === "failed";
  }

  get isInDialog() {
    return question === this && $("confirm").open;
  }

  /** The dialog asks about the holders that it names, and not about the next ones. */
  checkHolders() {
    const now = lockNamed(this.lock.name);
    if (holderIds(now).join() === holderIds(this.lock).join()) this.lock = now;
    else if (this.canSend) this.#enter("pointless", OTHER_HOLDERS);
  }

  async send(reason) {
    this.#enter("sending", "The request has been sent, and cannot be called back. Waiting for the answer …");
    const body = JSON.stringify({ if_holders: holderIds(this.lock), reason });
    const request = { method: "POST", headers: { "Content-Type": "application/json" }, body };
    try {
      const { broken } = await askForJson(`v1/locks/-/break?name=${encodeURIComponent(this.lock.name)}`, request);
      if (broken) this.#enter("broken", "The lock was broken.");
      else this.#enter("pointless", NOTHING_BROKEN);
    } catch ({ status, message }) {
      const isUnknown = status === 0 || status >= 500;
      if (status === 409) this.#enter("pointless", NOTHING_BROKEN);
      else this.#enter("failed", isUnknown ? `${message}. The break may still take effect. Trying again is safe.` : message);
    }

    if (!this.isInDialog) leftBehind.add(this);
    else if (this.state === "broken") $("confirm").close();
    locks.wake();
    breaks.wake();
  }

  #enter(state, message) {
    Object.assign(this, { state, message });
    draw();
  }
}

function confirmBreak(lock) {
  leaveQuestion();
  question = new Question(lock);
  $("question").replaceChildren("Break ", writtenName(nameOf(lock)), "?");
  $("reason").value = "";
  drawDialog();
  $("confirm").showModal();
  $("confirm").scrollTop = 0;
}

function leaveQuestion() {
  if (question?.state === "sending") leftBehind.add(question);
}

function drawBreaking() {
  if ($("confirm").open) {
    question.checkHolders();
    drawDialog();
  } else leaveQuestion();

  const drawOutcome = ({ lock, message }) => make("li", "", "Break of ", make("strong", "", writtenName(nameOf(lock))), ": ", message);
  update($("outcomes"), [...leftBehind].map(drawOutcome));
  $("left-behind").hidden = !leftBehind.size;
}

function drawDialog() {
  update($("holding"), question.lock.holders.map(drawParty));
  $("holding").classList.toggle("gone", question.state === "pointless");
  $("consequence").hidden = question.state === "pointless";
  update($("consequence"), drawConsequences(question.lock));
  $("dialog-age").hidden = locks.isCurrent;
  setText("dialog-age", `This is ${span(locks.age)} old, so the holders and waiters may have changed.`);

  setText("answer", question.message);
  $("answer").className = question.state;
  setText("cancel", question.state === "asking" ? "Cancel" : "Close");
  // A button that is really disabled would lose the focus.
  $("break").ariaDisabled = !question.canSend;
}

function drawConsequences(lock) {
  const { length } = lock.holders;
  const loss = length > 1 ? `All ${length} holders lose the lock. Their` : "The holder loses the lock. Its";
  const next = lock.waiters.length ? `The next ${waiterOf(lock)} gets the lock.` : "Nobody waits for the lock.";
  const forEveryLock = make("span", "", `${loss} work may still be running. ${next}`);

  // The page may not have read the jobs yet.
  const mayBeJob = jobs.entries?.some((job) => job.name === lock.name && job.schedule) ?? true;
  if (!mayBeJob) return [forEveryLock];
  const command = make("code", "", "fencepost break --no-retry");
  return [forEveryLock, make("span", "", " If this is a job with attempts left, a host repeats the run; ", command, " prevents that.")];
}

$("locks").addEventListener("click", ({ target }) => {
  const lock = target.matches(".break") && lockNamed(target.closest(".lock").key);
  if (lock?.holders?.length) confirmBreak(lock);
});
$("confirm").addEventListener("submit", (event) => {
  event.preventDefault();
  // The service takes one line, and pasted text can have tabs.
  if (question.canSend) question.send($("reason").value.replace(/\p{Cc}/gu, " "));
});
$("cancel").addEventListener("click", () => $("confirm").close());
$("confirm").addEventListener("close", draw);
$("dismiss").addEventListener("click", () => {
  for (const old of leftBehind) if (old.state !== "sending") leftBehind.delete(old);
  $("filter").focus();
  draw();
});
