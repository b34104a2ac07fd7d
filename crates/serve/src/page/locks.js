// The list of locks, with their holders and waiters.

/** The most locks, and waiters of one lock, that are drawn. The filter looks at all of them. */
const MAX_LOCKS = 1000, MAX_WAITERS = 100;

let listedAt = 0; // when the list arrived, on the service's clock

const locks = new Feed(async () => {
  // In this order, an election that is missing from the list has lost its leader, and is not merely newer than the list.
  const known = await readElections();
  const list = await askForJson("v1/locks");
  listedAt = serviceTime();
  elections = known;
  return withLeaderless(list).map((lock) => {
    let text;
    return { ...lock, textFor: () => (text ??= textOfLock(lock)), looks: looksOf(lock) };
  });
});

/** All that a row can show. Only elections are drawn for this, because a list can have many thousands of locks. */
function textOfLock(lock) {
  const parties = [...lock.holders, ...lock.waiters].flatMap((party) => [calledOf(party), detailsOf(party), ...timesOf(party)]);
  const waiters = lock.waiters.length > 0 && count(lock.waiters.length, waiterOf(lock));
  return searchable(lock, ...parties, waiters, ...electionWords(lock), !lock.holders.length && textOf(drawNobody(lock)));
}

/** All that a row shows, apart from the rest of its leases. */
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
  const empty = `Nobody holds a lock${seesAllNames ? "" : " that this token may see,"} or waits for one`;
  setText("none", all.length ? filter.describeMiss("lock") : empty);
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
  const holders = make("ul", "holders", ...(lock.holders.length ? lock.holders.map(drawParty) : [drawNobody(lock)]));
  const waiters = lock.waiters.length > 0 && drawWaiters(lock);
  return keyed(lock.name, make("li", "lock", name, holders, waiters, lock.holders.length > 0 && drawBreakButton(lock)));
}

const drawNobody = (lock) => (isElection(lock) ? drawLastLeader(lock) : make("li", "faint", "Nobody holds it"));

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
  const who = make("span", "", make("strong", "", written(calledOf(party))), " ", make("small", "", written(detailsOf(party))));
  // A running clock would suggest that the page knows that the client is still there.
  const times = locks.isCurrent ? timesOf(party) : [];
  return make("li", "party", who, ...times.map((text) => make("span", "times", text)));
}

function detailsOf(party) {
  return facts(
    clientOf(party) && processOf(party),
    ...labelsOf(party),
    party.mode === "shared" && "reader",
    party.mode === "permits" && `${party.permits}\u00a0of\u00a0${party.of}\u00a0permits`,
    party.fence_str && `fence\u00a0${party.fence_str}`,
  );
}

/** The lease doesn't count down, because the page learns of a renewal only with the next list. */
function timesOf({ since_unix_ms, expires_in_ms }) {
  const held = since_unix_ms !== undefined && `for ${span(since(since_unix_ms))}, since ${recentMoment(since_unix_ms)}`;
  // Some stores round down to whole seconds.
  const left = expires_in_ms < 1000 ? "under 1 s" : span(expires_in_ms);
  return [held, expires_in_ms !== undefined && `lease: ${left} left as of ${clock(listedAt)}`].filter(Boolean);
}
