// The list of locks, with their holders and waiters.

/** The most locks, and waiters of one lock, that are drawn. The filter looks at all of them. */
const MAX_LOCKS = 1000, MAX_WAITERS = 100;

let listedAt = 0; // when the list arrived, on the clock of `performance.now()`

const locks = new Feed(async () => {
  // In this order, an election that is missing from the list has lost its leader, and is not merely newer than the list.
  const known = await readElections();
  const list = await askForJson("v1/locks");
  listedAt = performance.now();
  elections = known;
  const textOf = (lock) => searchable(lock, ...[...lock.holders, ...lock.waiters].map(about), ...electionWords(lock));
  return withLeaderless(list).map((lock) => ({ ...lock, text: textOf(lock), looks: looksOf(lock) }));
});

/** All that a row shows, apart from its countdown. */
const looksOf = (lock) =>
  JSON.stringify([lock, isElection(lock), leaderOf(lock)], (key, value) => (key === "expires_in_ms" ? undefined : value));

const lockNamed = (name) => locks.entries?.find((lock) => lock.name === name);

const heldSince = (lock) => Math.min(...lock.holders.map((holder) => holder.since_unix_ms ?? Infinity));
const ORDERS = {
  name: (a, b) => (a.name > b.name) - (a.name < b.name),
  waiters: (a, b) => isLeaderless(b) - isLeaderless(a) || contention(b) - contention(a),
  since: (a, b) => heldSince(a) - heldSince(b) || 0,
};

function drawLocks(filter) {
  const all = locks.entries ?? [];
  const found = filter.find(all, ORDERS[$("order").value]);
  update($("locks"), drawRows(found.slice(0, MAX_LOCKS)));
  $("locks").classList.toggle("stale", !locks.isCurrent);
  $("none").hidden = found.length > 0 || !locks.entries;
  setText("none", all.length ? "No lock matches the filter" : "Nobody holds a lock or waits for one");
  setText("count", locks.entries ? countLocks(found, all) : "");
}

let drawnLooks = new Map(); // by the names of the locks

/** Drawing 1,000 rows takes a tenth of a second, so those far from the screen stay as they are until their lock changes. */
function drawRows(list) {
  const isFar = (row) => Math.abs(row.getBoundingClientRect().top) > innerHeight + Math.max(innerHeight, row.offsetHeight);
  const far = new Map([...$("locks").children].filter(isFar).map((row) => [row.key, row]));
  const rows = list.map((lock) => (drawnLooks.get(lock.name) === lock.looks && far.get(lock.name)) || drawLock(lock));
  drawnLooks = new Map(list.map((lock) => [lock.name, lock.looks]));
  return rows;
}

function countLocks(found, all) {
  const waiters = found.reduce((sum, lock) => sum + contention(lock), 0);
  const standbys = found.reduce((sum, lock) => sum + lock.waiters.length, 0) - waiters;
  const counts = [countOf(found.length, all.length, "lock"), count(waiters, "waiter"), standbys && count(standbys, "standby")];
  const cut = found.length > MAX_LOCKS ? `; the page shows the first ${count(MAX_LOCKS, "lock")}` : "";
  return counts.filter(Boolean).join(", ") + cut;
}

function drawLock(lock) {
  const name = make("div", "name", make("h2", "", writtenName(nameOf(lock))), drawLeader(lock));
  const nobody = () => (isElection(lock) ? drawLastLeader(lock) : make("li", "faint", "Nobody holds it"));
  const holders = make("ul", "holders", ...(lock.holders.length ? lock.holders.map(drawParty) : [nobody()]));
  const waiters = lock.waiters.length > 0 && drawWaiters(lock);
  return keyed(lock.name, make("li", "lock", name, holders, waiters, lock.holders.length > 0 && drawBreakButton(lock)));
}

function drawWaiters(lock) {
  const { waiters } = lock;
  const drawQueue = () => {
    const more = waiters.length - MAX_WAITERS;
    const rest = more > 0 && make("li", "faint", `and ${count(more, `more ${waiterOf(lock)}`)}`);
    return make("ol", "", ...waiters.slice(0, MAX_WAITERS).map(drawParty), rest);
  };
  const summary = make("summary", "", count(waiters.length, waiterOf(lock)));
  return disclosure(`waiters of ${lock.name}`, isElection(lock) ? "waiters standbys" : "waiters", summary, drawQueue);
}

function drawBreakButton(lock) {
  const button = keyed("break", make("button", "break", "Break …"));
  button.ariaLabel = `Break ${plain(nameOf(lock))}`;
  return button;
}

function drawParty(party) {
  const more = facts(
    clientOf(party) && processOf(party),
    ...labelsOf(party),
    party.mode === "shared" && "reader",
    party.mode === "permits" && `${party.permits}\u00a0of\u00a0${party.of}\u00a0permits`,
    party.fence_str && `fence\u00a0${party.fence_str}`,
  );
  const who = make("span", "", make("strong", "", written(calledOf(party))), " ", make("small", "", written(more)));
  // A running clock would suggest that the page knows that the client is still there.
  return make("li", "party", who, make("span", "times", locks.isCurrent && timesOf(party)));
}

function timesOf({ since_unix_ms, expires_in_ms }) {
  const held = since_unix_ms !== undefined && `for ${span(since(since_unix_ms))}`;
  const left = expires_in_ms !== undefined && `lease: ${span(expires_in_ms - (performance.now() - listedAt))} left`;
  return facts(held, left);
}
