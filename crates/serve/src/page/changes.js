// What has happened lately: the changes of holders and waiters, which come as a stream, and the breaks.
// A change never edits the list of locks, but only makes the page read that list again.

/** The most changes that are drawn. The filter looks at all of them. */
const MAX_CHANGES = 200;
/** The service remembers this many changes, for this long. */
const REMEMBERED = 500, REMEMBERED_MS = 10 * 60 * 1000;
/** Listings are normally 5 s apart at most. After a longer gap than this, as in an outage, a change gets a range of times. */
const GAP_MS = 10_000;

let changes = []; // the oldest first
let watchedSince; // since when the service has watched for changes without interruption
let isListening = false;
let secondReading; // a timer

const breaks = new Feed(() => askForJson("v1/breaks"));

async function followChanges() {
  for (let pause = 500; await mayAsk(); pause = Math.min(pause * 2, 3000)) {
    const onEvent = (event, data) => {
      pause = 500;
      if (event === "snapshot") takeSnapshot(data);
      else takeChange(data);
      locks.wake();
      // The service recognizes a new election one listing later, which causes no event.
      clearTimeout(secondReading);
      secondReading = setTimeout(() => locks.wake(), 1200);
    };
    await listen("v1/events", onEvent).catch(() => {}); // the list of locks shows the reason
    isListening = false;
    locks.wake();
    await sleep(pause);
  }
}

function takeSnapshot(snapshot) {
  changes = snapshot.events;
  watchedSince = snapshot.watched_since_unix_ms;
  isListening = true;
  const namespace = shown(snapshot, "namespace");
  $("store").replaceChildren(written(facts(snapshot.store, namespace && `namespace ${namespace}`)));
  showPermissions(); // the service ends the stream when they shrink
  draw();
}

function takeChange(change) {
  changes.push(change);
  if (changes.length > REMEMBERED) changes.shift();
  if (change.event === "freed") breaks.wake();
}

const WORDS = { held: "got", freed: "no longer holds", waiting: "waits for", left: "no longer waits for" };
const ELECTION_WORDS = { held: "leads", freed: "no longer leads", waiting: "stands by for", left: "no longer stands by for" };

function drawChanges(filter) {
  const recent = changes.filter((change) => since(change.at_unix_ms) <= REMEMBERED_MS);
  // A client that got the lock has left the queue, which needs no line of its own.
  const got = new Set(recent.filter((change) => change.event === "held").map(clientAndTime));
  const news = recent.filter((change) => change.event !== "left" || !got.has(clientAndTime(change)));
  const found = news.filter((change) => filter.matches(() => searchable(change, textOf(drawChange(change)), about(change.who))));

  // The service finds changes by listing the locks, so it finds none while that fails.
  const isCurrent = isListening && locks.isCurrent;
  const cut = found.length > MAX_CHANGES ? `; the page shows the last ${MAX_CHANGES}` : "";
  const heading = found.length ? `${count(found.length, "change")} seen since ${zonedClock(found[0].at_unix_ms)}${cut}` : noChanges(news);
  if (isCurrent) setText("changed", heading);
  else setText("changed", found.length ? `${heading}; later ones may be missing` : "Waiting for changes …");
  $("changes").classList.toggle("stale", !isCurrent);
  const drawn = $("changes").open ? found.slice(-MAX_CHANGES).reverse() : [];
  update($("changes").lastElementChild, drawn.map(drawChange));
}

const clientAndTime = ({ at_unix_ms, name, who }) => [at_unix_ms, name, about(who), who.mode].join();

function noChanges(news) {
  if (news.length) return "No change matches the filter";
  return since(watchedSince) < REMEMBERED_MS ? `No changes seen since ${zonedClock(watchedSince)}` : "No changes seen in the last 10 minutes";
}

function drawChange(change) {
  const { event, name, who } = change;
  const time = make("time", "", timeOfChange(change));
  const party = written(calledOf(who));
  const lock = make("strong", "", writtenName(nameOf(change)));
  const word = (text) => make("span", "word", text);
  const cause = event === "freed" && breaks.entries?.find((entry) => entry.name === name && entry.holders?.includes(who.id));
  const line = cause
    ? make("li", "broken", time, " ", written(shown(cause, "by")), " ", word("broke"), " ", lock, ", held by ", party, ...because(cause))
    : make("li", event, time, " ", party, " ", word((isElection(change) ? ELECTION_WORDS : WORDS)[event] ?? event), " ", lock);
  return keyed(`${event} ${clientAndTime(change)} ${who.id}`, line);
}

function timeOfChange({ after_unix_ms, at_unix_ms }) {
  const followsGap = at_unix_ms - after_unix_ms > GAP_MS;
  return followsGap ? `between ${clock(after_unix_ms)} and ${clock(at_unix_ms)}` : clock(at_unix_ms);
}

function drawBreaks(filter) {
  const found = (breaks.entries ?? []).filter((entry) => filter.matches(() => searchable(entry, textOf(drawBreak(entry)))));
  const isOld = breaks.entries !== undefined && !breaks.isCurrent;
  $("breaks").hidden = !found.length && !breaks.failure && !isOld;
  $("breaks").classList.toggle("stale", !breaks.isCurrent);
  const last = found.length && !isOld ? `, the last ${span(since(found[0].at_unix_ms))} ago` : "";
  const age = isOld ? `, as of ${span(breaks.age)} ago` : "";
  setText("broken", breaks.entries ? `${count(found.length, "break")}${last}${age}` : `Cannot read the breaks. ${breaks.failure}`);
  update($("breaks").lastElementChild, found.map(drawBreak));
}

function drawBreak(entry) {
  const name = make("strong", "", writtenName(nameOf(entry)));
  const line = make("li", "", make("time", "", moment(entry.at_unix_ms)), " ", written(shown(entry, "by")), " broke ", name, ...because(entry));
  return keyed(`${entry.at_unix_ms} ${entry.name}`, line);
}

const because = (entry) => (entry.reason ? [": ", make("q", "", written(shown(entry, "reason")))] : []);
