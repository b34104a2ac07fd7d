// Shows the leader of an election. A listing does not say which locks are elections, so the page asks about those on the screen.

/** The pause after an answer doubles up to this limit while a lock has no leader. A new leader publishes its value late. */
const NO_LEADER_PAUSE_MS = 60_000;

/** The locks that have had a leader, by their names: the name to show, and when the list last had the lock. */
const elections = new Map();

const waiterOf = (lock) => (elections.has(lock.name) ? "standby" : "waiter");
/** Standbys are meant to wait, so they are no sign of a stuck lock. */
const contention = (lock) => (elections.has(lock.name) ? 0 : lock.waiters.length);
const isLeaderless = (lock) => elections.has(lock.name) && !lock.holders.length;

/** Adds the elections that have recently left the list. When a program keeps crashing, nobody holds its lock or waits. */
function withLeaderless(list) {
  const listed = new Set(list.map((lock) => lock.name)), missing = [];
  for (const [name, election] of elections) {
    if (listed.has(name)) election.listedAt = listedAt;
    else if (listedAt - election.listedAt > REMEMBERED_MS) elections.delete(name);
    else missing.push({ name, masked_name: election.shownName, holders: [], waiters: [] });
  }
  return [...missing, ...list];
}

const onScreen = new Set();
const screenWatch = new IntersectionObserver((entries) => {
  for (const { target, isIntersecting } of entries) onScreen[isIntersecting ? "add" : "delete"](target);
});

/** Whether the published leader is this holder. It may be an earlier one, whose value has outlasted a break. */
function leads(leader, holder) {
  const isSameProcess = leader.host === holder.host && leader.pid === holder.pid;
  return isSameProcess && (holder.fence_str ?? leader.term_str) === leader.term_str;
}

/** What the page knows about the leader of one row. */
class Leadership {
  constructor(element) {
    this.element = element;
  }

  /** Starts over when the lock has a new holder. */
  follow(lock) {
    const { name, holders } = lock;
    this.isLeaderless = isLeaderless(lock);
    const holder = holders.length === 1 && holders[0].mode === "exclusive" ? holders[0] : undefined;
    if (holder && holder.id === this.holder?.id) return;
    Object.assign(this, { name, shownName: nameOf(lock), holder, pause: 500, dueAt: 0 });
    this.draw(null);
  }

  async askIfDue() {
    const { name, holder } = this;
    if (!holder || performance.now() < this.dueAt) return;
    const answer = await ask(`v1/elections/-?name=${encodeURIComponent(name)}`).then((got) => got.json()).catch(() => null);
    if (holder !== this.holder) return;
    const leader = answer?.leader && leads(answer.leader, holder) ? answer.leader : null;
    if (answer) this.draw(leader);
    if (leader && !elections.has(name)) {
      elections.set(name, { shownName: this.shownName, listedAt });
      draw();
    }
    this.pause = leader ? LOOK_EVERY_MS : Math.min(this.pause * 2, NO_LEADER_PAUSE_MS);
    this.dueAt = performance.now() + this.pause;
  }

  draw(leader) {
    this.element.hidden = !leader && !this.isLeaderless;
    const looks = JSON.stringify(leader);
    if (looks === this.looks) return;
    this.looks = looks;
    if (!leader) return this.element.replaceChildren(make("b", "badge problem", "no leader"));
    // The badge isn't green, because the store does not know whether the leader's program works.
    const value = leader.word ? [make("code", "", written(shown(leader, "word"))), " "] : [];
    this.element.replaceChildren(make("b", "badge", "leader"), " ", ...value, make("span", "faint", `term\u00a0${leader.term_str}`));
  }
}

/** One request at a time, since a browser opens few connections to one service. */
async function followLeaders() {
  for (;;) {
    await sleep(1000);
    await visible();
    for (const row of [...rows.values()].filter((row) => onScreen.has(row.element))) await row.leadership.askIfDue();
  }
}

followLeaders();
