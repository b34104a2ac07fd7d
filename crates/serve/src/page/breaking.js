// The question before a lock is broken.

const OTHER_HOLDERS = "The lock is free now, or its holders have changed. To break it for its new holders, start again from the list.";
const NO_HAND_OVER =
  "Don't use this for a hand-over, because the next leader starts before this one has stopped. Stop or restart the leader's program instead.";

const holderIds = (lock) => (lock?.holders ?? []).map((holder) => holder.id).sort();

class BreakQuestion extends Question {
  verb = "Break";
  button = "Break the lock";
  fields = ["reason"];
  feed = locks;

  /** The dialog asks about the holders that it names, and not about the next ones. */
  refresh() {
    const now = lockNamed(this.subject.name);
    if (holderIds(now).join() === holderIds(this.subject).join()) this.subject = now;
    else if (this.canSend) this.enter("pointless", OTHER_HOLDERS);
  }

  drawConsequences() {
    const lock = this.subject;
    const { length } = lock.holders;
    const loss = length > 1 ? `All ${length} holders lose the lock. Their` : "The holder loses the lock. Its";
    const next = lock.waiters.length ? `The next ${waiterOf(lock)} gets the lock.` : "Nobody waits for the lock.";
    // The page may not have read the jobs yet.
    const mayBeJob = jobs.entries?.some((job) => job.name === lock.name && job.schedule) ?? true;
    return [
      make("p", "", `${loss} work may still be running. ${next}`),
      drawOtherLocks(lock),
      isElection(lock) && make("p", "notice", NO_HAND_OVER),
      mayBeJob && make("p", "", "If this is a job with attempts left, a host repeats the run; ", code("fencepost break --no-retry"), " prevents that."),
    ];
  }

  async carryOut() {
    const body = { if_holders: holderIds(this.subject), reason: typedReason() };
    const { broken } = await this.post("locks", "break", body).catch((refusal) => {
      if (refusal.status === 409) return { broken: false };
      throw refusal;
    });
    if (broken) this.enter("done", "The lock was broken.");
    else this.enter("pointless", `This request broke nothing. ${OTHER_HOLDERS}`);
    breaks.wake();
  }
}

/** The store doesn't say which locks were taken together. A service holds those of many clients, so it tells nothing. */
function drawOtherLocks(lock) {
  const processes = lock.holders.filter((holder) => !clientOf(holder)).map(processOf);
  const isShared = (other) => other.name !== lock.name && other.holders.some((holder) => processes.includes(processOf(holder)));
  const others = (locks.entries ?? []).filter(isShared);
  if (!others.length) return null;
  const more = others.length > 1 ? ` and ${count(others.length - 1, "other lock")}` : "";
  const consequence = [". If it took them together, as ", code("fencepost run A B"), " does, it stops its work and releases them all."];
  return make("p", "", "The same process also holds ", writtenName(nameOf(others[0])), more, ...consequence);
}

$("locks").addEventListener("click", ({ target }) => {
  const lock = target.matches(".break") && lockNamed(target.closest(".lock").key);
  if (lock?.holders?.length) openDialog(new BreakQuestion(lock));
});
