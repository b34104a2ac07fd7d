// The dialog that confirms a break, a pause or its end. A request that has been sent cannot be called back, so each
// answer goes to the question that caused it. If the user has closed that dialog meanwhile, the request and its answer
// appear above the list.

/** What the dialog asks, or has asked last. */
let question;
/** The questions whose dialog was closed while their request was under way, until the user dismisses them. */
const leftBehind = new Set();

/**
 * A subclass has the `verb` of its heading, the label of its `button`, the ids of its input `fields`, and the `feed` with
 * its subject. Its `refresh` follows that feed, `drawConsequences` explains the request, and `carryOut` sends it.
 */
class Question {
  /** "asking", "sending", "done", "failed" (the user may try again) or "pointless". */
  state = "asking";
  message = "";
  fields = [];

  /** `subject` is a lock or a job. */
  constructor(subject) {
    this.subject = subject;
  }

  get canSend() {
    return this.state === "asking" || this.state === "failed";
  }

  get isInDialog() {
    return question === this && $("confirm").open;
  }

  async send() {
    this.enter("sending", "The request has been sent, and cannot be called back. Waiting for the answer …");
    try {
      await this.carryOut();
    } catch ({ status, message }) {
      if (status === 403) showPermissions(); // somebody has changed the token since the page was loaded
      const isUnknown = status === 0 || status >= 500;
      this.enter("failed", isUnknown ? `${message}. The request may still take effect. Trying again is safe.` : message);
    }

    if (!this.isInDialog) leftBehind.add(this);
    else if (this.state === "done") $("confirm").close();
    this.feed.wake();
  }

  post(collection, operation, body) {
    const request = { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) };
    return askForJson(`v1/${collection}/-/${operation}?name=${encodeURIComponent(this.subject.name)}`, request);
  }

  enter(state, message) {
    Object.assign(this, { state, message });
    draw();
  }
}

/** The service takes one line, and pasted text can have tabs. */
const typedReason = () => $("reason").value.replace(/\p{Cc}/gu, " ");

function openDialog(next) {
  leaveQuestion();
  question = next;
  $("question").replaceChildren(`${next.verb} `, writtenName(nameOf(next.subject)), "?");
  for (const [id, value] of Object.entries({ duration: "1h", reason: "" })) {
    $(id).value = value;
    $(id).disabled = $(id).parentElement.hidden = !next.fields.includes(id);
  }
  setText("send", next.button);
  $("send").classList.toggle("danger", next.feed === locks);
  drawDialog();
  $("confirm").showModal();
  $("confirm").scrollTop = 0;
}

function leaveQuestion() {
  if (question?.state === "sending") leftBehind.add(question);
}

function drawQuestions() {
  if ($("confirm").open) {
    question.refresh();
    drawDialog();
  } else leaveQuestion();

  const drawOutcome = ({ verb, subject, message }) => make("li", "", `${verb} `, make("strong", "", writtenName(nameOf(subject))), ": ", message);
  update($("outcomes"), [...leftBehind].map(drawOutcome));
  $("left-behind").hidden = !leftBehind.size;
}

function drawDialog() {
  const { subject, feed, state } = question;
  update($("holding"), (subject.holders ?? []).map(drawParty));
  $("holding").hidden = !subject.holders;
  $("holding").classList.toggle("gone", state === "pointless");
  $("consequence").hidden = state === "pointless";
  update($("consequence"), question.drawConsequences().filter(Boolean));
  $("dialog-age").hidden = feed.isCurrent;
  setText("dialog-age", `This is ${span(feed.age)} old, so ${subject.holders ? "the holders and waiters" : "the job"} may have changed.`);

  setText("answer", question.message);
  $("answer").className = state;
  setText("cancel", state === "asking" ? "Cancel" : "Close");
  // A button that is really disabled would lose the focus.
  $("send").ariaDisabled = !question.canSend;
}

$("confirm").addEventListener("submit", (event) => {
  event.preventDefault();
  if (question.canSend) question.send();
});
$("duration").addEventListener("input", () => {
  if (question.state === "failed") question.enter("asking", ""); // the refusal was about the earlier text
});
$("cancel").addEventListener("click", () => $("confirm").close());
$("confirm").addEventListener("close", draw);
$("dismiss").addEventListener("click", () => {
  for (const old of leftBehind) if (old.state !== "sending") leftBehind.delete(old);
  $("filter").focus();
  draw();
});
