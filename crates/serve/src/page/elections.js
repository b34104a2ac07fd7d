// Tells elections from plain locks, and shows their leaders. The service knows which locks have had a leader lately.

/** What the service knows of each election, by its name. */
let elections = new Map();

/** Without an answer, the earlier elections stay, because the list of locks must not wait for them. */
async function readElections() {
  const list = await askForJson("v1/elections", { signal: AbortSignal.timeout(2500) }).catch(() => null);
  return list ? new Map(list.map((election) => [election.name, election])) : elections;
}

const isElection = (lock) => elections.has(lock.name);
const isLeaderless = (lock) => isElection(lock) && !lock.holders.length;
const waiterOf = (lock) => (isElection(lock) ? "standby" : "waiter");
/** Standbys are meant to wait, so they are no sign of a stuck lock. */
const contention = (lock) => (isElection(lock) ? 0 : lock.waiters.length);

/** Adds the elections that are not in the list. When a program keeps crashing, nobody holds its lock or waits. */
function withLeaderless(list) {
  const listed = new Set(list.map((lock) => lock.name));
  const missing = [...elections.values()].filter((election) => !listed.has(election.name));
  return [...missing.map(({ name, masked_name }) => ({ name, masked_name, holders: [], waiters: [] })), ...list];
}

/** `undefined` also for a new holder that has not yet published its leader value. */
function leaderOf(lock) {
  const election = elections.get(lock.name);
  return lock.holders.some((holder) => holder.id === election?.holder_id) ? election.last_leader : undefined;
}

/** The words by which the filter finds an election. */
function electionWords(lock) {
  if (!isElection(lock)) return [];
  return ["election", textOf(drawLeader(lock)) || "leader", lock.waiters.length > 0 && "standbys"];
}

function drawLeader(lock) {
  if (isLeaderless(lock)) return make("p", "leader", make("b", "badge problem", "no leader"));
  const leader = leaderOf(lock);
  if (!leader) return null;
  const value = leader.word && code(shown(leader, "word"));
  // The badge isn't green, because the store does not know whether the leader's program works.
  return make("p", "leader", make("b", "badge", "leader"), " ", value, " ", make("span", "faint", `term\u00a0${leader.term_str}`));
}

function drawLastLeader(lock) {
  const { last_leader, seen_unix_ms } = elections.get(lock.name);
  const seen = ` was last seen leading at ${zonedClock(seen_unix_ms)}.`;
  const end = ` The service forgets this election at ${clock(seen_unix_ms + REMEMBERED_MS)}, even if it still has no leader.`;
  return make("li", "faint", "Nobody leads. ", written(calledOf(last_leader)), seen, end);
}
