// Shows the service's list of locks and its stream of changes. `followLocks` reads the whole list again and again. An
// event from `followChanges` never edits that list, but only ends the pause before the next reading. Then `draw` runs,
// whose parts skip their work if their `looks`, a summary of what they show, are the same as last time.
// What users wrote goes into the page as text nodes only.
const $ = (id) => document.getElementById(id);

/** The most locks, changes, and waiters of one lock that are drawn. The filter looks at all of them. */
const MAX_LOCKS = 1000, MAX_CHANGES = 200, MAX_WAITERS = 100;
/** The service remembers this many changes, for this long. */
const REMEMBERED = 500, REMEMBERED_MS = 10 * 60 * 1000;
/** Renewals are not among the changes, so the page reads the list again after this time. */
const LOOK_EVERY_MS = 5000;
/** A list of this age has missed an update, so the page no longer shows it as current. */
const CURRENT_MS = 2 * LOOK_EVERY_MS;
/** The service writes to a stream every 15 s at least. After this silence, the connection is dead. */
const SILENT_MS = 40_000;

let locks = []; // as the service lists them, each with the text that the filter looks at
let listedAt = 0; // on the clock of `performance.now()`
let currentUntil = 0; // on the same clock: when the list is out of date, unless a new one has come
let changes = []; // the oldest first
let watchedSince; // since when the service has watched for changes without a break
let ahead = 0; // how far the service's clock is ahead of this one, in ms
let view = "locks"; // or "jobs"
let question; // the lock that the dialog asks about, while it is open
const rows = new Map(); // the drawn row of each lock, by its name

// ---- Asking the service

class Refused extends Error {
  constructor(status, message) {
    super(message.replace(/^./, (first) => first.toUpperCase()));
    this.status = status;
  }
}

async function ask(path, options = {}) {
  const token = sessionStorage.getItem("token");
  const headers = { ...options.headers, ...(token && { Authorization: `Bearer ${token}` }) };
  const request = { signal: AbortSignal.timeout(20_000), cache: "no-store", ...options, headers };
  const answer = await fetch(path, request).catch(() => {
    throw new Refused(0, "The service does not answer");
  });
  const difference = Date.parse(answer.headers.get("date")) - Date.now();
  if (Math.abs(difference - ahead) > 2000) ahead = difference; // the header has whole seconds
  if (answer.ok) return answer;
  const problem = await answer.json().catch(() => ({}));
  // The user has entered another token meanwhile, and the refusal is not about that one.
  if (answer.status === 401 && token !== sessionStorage.getItem("token")) return ask(path, options);
  throw new Refused(answer.status, problem.detail ?? `The service answered with status ${answer.status}`);
}

/** Calls `onEvent` for each event of a stream, until the stream ends or nobody sees this tab. */
async function listen(path, onEvent) {
  const stop = new AbortController();
  const hide = () => document.hidden && stop.abort();
  document.addEventListener("visibilitychange", hide);
  let silence = setTimeout(() => stop.abort(), SILENT_MS);
  try {
    const answer = await ask(path, { signal: stop.signal });
    const stream = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let text = ""; ; ) {
      const { value, done } = await stream.read();
      if (done) return;
      clearTimeout(silence);
      silence = setTimeout(() => stop.abort(), SILENT_MS);
      const events = (text + value).split("\n\n");
      text = events.pop();
      for (const event of events) {
        // A regular expression would also end a line at U+2028, which JSON leaves as it is.
        const field = (name) => event.split("\n").find((line) => line.startsWith(`${name}:`))?.slice(name.length + 1).trim();
        if (field("event")) onEvent(field("event"), JSON.parse(field("data")));
      }
    }
  } finally {
    clearTimeout(silence);
    document.removeEventListener("visibilitychange", hide);
  }
}

const sleep = (ms) => new Promise((done) => setTimeout(done, ms));
const once = (target, event) => new Promise((done) => target.addEventListener(event, done, { once: true }));

/** Browsers open few connections to one service, so a tab that nobody sees keeps none. */
async function visible() {
  while (document.hidden) await once(document, "visibilitychange");
}

/** Ends the pause before the list is read again. */
let lookAgain = () => {};

async function followChanges() {
  for (let pause = 500; ; pause = Math.min(pause * 2, 8000)) {
    await visible();
    try {
      await listen("v1/events", (event, data) => {
        pause = 500;
        if (event === "snapshot") takeSnapshot(data);
        else changes.push(data);
        if (data.event === "freed") breaks.wake();
        lookAgain();
      });
    } catch (problem) {
      if (problem.status === 401) {
        await login(problem);
        continue;
      }
    }
    lookAgain();
    await sleep(pause);
  }
}

function takeSnapshot(snapshot) {
  const { events, watched_since_unix_ms, store } = snapshot, namespace = shown(snapshot, "namespace");
  changes = events;
  watchedSince = watched_since_unix_ms;
  $("store").replaceChildren(written(namespace ? `${store} · namespace ${namespace}` : store));
  draw();
}

async function followLocks() {
  for (;;) {
    await visible();
    const changed = new Promise((done) => (lookAgain = done));
    const began = performance.now();
    try {
      const list = await (await ask("v1/locks")).json();
      listedAt = performance.now();
      currentUntil = listedAt + CURRENT_MS;
      locks = withLeaderless(list).map((lock) => ({ ...lock, text: textOf(lock, ...lock.holders, ...lock.waiters) }));
      showStatus("Live", true);
    } catch (problem) {
      if (problem.status === 401) {
        await login(problem);
        continue;
      }
      currentUntil = 0;
      showStatus(problem.message, false);
    }
    showAge();
    draw();
    // A long list takes the store some time, and most of its time must stay free for other clients.
    await sleep(Math.min(Math.max(200, (performance.now() - began) * 3), 30_000));
    await Promise.race([changed, sleep(LOOK_EVERY_MS)]);
  }
}

function showStatus(state, live) {
  setText("state", state);
  $("state").classList.toggle("live", live);
}

const isStale = () => performance.now() > currentUntil;

/** Greys out the locks while the list is out of date, since their holders may be long gone. */
function showAge() {
  if (isStale() && $("state").classList.contains("live")) showStatus("Waiting for the next list …", false);
  $("locks").classList.toggle("stale", isStale());
  $("age").hidden = !isStale();
  if (isStale()) setText("age", `This list is ${span(performance.now() - listedAt)} old, so its holders and leaders may be gone.`);
}

// ---- Words

/** A field as people may see it. If it contains a password, the service sends a masked copy beside it. */
const shown = (object, field) => object[`masked_${field}`] ?? object[field];
const nameOf = (object) => shown(object, "name");
/** Neutralizes invisible characters, and those that change the direction of the text after them. */
const plain = (text) => text.replace(/[\p{Cc}\u061c\u200b\u200e\u200f\u2028-\u202e\u2066-\u2069\ufeff]/gu, "\ufffd");
const clientOf = (party) => shown(party, "labels")?.client;
const labels = (party) =>
  Object.entries(shown(party, "labels") ?? {})
    .filter(([key]) => key !== "client" && !key.startsWith("fencepost."))
    .map(([key, value]) => `${key}=${value}`);
const process = ({ user, host, pid }) => `${user}@${host} pid\u00a0${pid}`;
const calledOf = (party) => clientOf(party) ?? process(party);
const about = (party) => [clientOf(party), process(party), ...labels(party)].filter(Boolean).join(" ");
const textOf = (named, ...parties) => [named.name, nameOf(named), ...parties.map(about)].join(" ").toLowerCase();
const count = (number, one) => `${number.toLocaleString("en")} ${one}${number === 1 ? "" : "s"}`;
const clock = (unixMs) => new Date(unixMs).toLocaleTimeString("en-GB");

function span(ms) {
  const s = Math.max(0, Math.floor(ms / 1000));
  const both = (large, small) => (small.startsWith("0") ? large : `${large} ${small}`);
  if (s < 60) return `${s} s`;
  if (s < 3600) return both(`${Math.floor(s / 60)} min`, `${s % 60} s`);
  if (s < 86_400) return both(`${Math.floor(s / 3600)} h`, `${Math.floor(s / 60) % 60} min`);
  return both(`${Math.floor(s / 86_400)} d`, `${Math.floor(s / 3600) % 24} h`);
}

function timesOf({ since_unix_ms: since, expires_in_ms: left }) {
  if (isStale()) return "";
  const held = since === undefined ? "" : `for ${span(Date.now() + ahead - since)}`;
  const lasts = left === undefined ? "" : `lease: ${span(left - (performance.now() - listedAt))} left`;
  return [held, lasts].filter(Boolean).join(" · ");
}

// ---- Drawing

function make(tag, kind, ...inside) {
  const element = document.createElement(tag);
  if (kind) element.className = kind;
  element.append(...inside);
  return element;
}

/** A screen reader repeats a status each time that it is set. */
function setText(id, text) {
  if ($(id).textContent !== text) $(id).textContent = text;
}

const written = (text) => make("bdi", "", plain(text));

function drawParty(party) {
  const more = [
    clientOf(party) && process(party),
    ...labels(party),
    party.mode === "shared" && "reader",
    party.mode === "permits" && `${party.permits}\u00a0of\u00a0${party.of}\u00a0permits`,
    party.fence_str && `fence\u00a0${party.fence_str}`,
  ];
  const name = make("strong", "", written(calledOf(party)));
  const who = make("span", "", name, " ", make("small", "", written(more.filter(Boolean).join(" · "))));
  return make("li", "party", who, make("span", "times", timesOf(party)));
}

function drawTimes(list, parties) {
  for (const [place, row] of [...list.children].entries()) {
    const text = parties[place] && timesOf(parties[place]);
    if (text !== undefined && row.lastChild.textContent !== text) row.lastChild.textContent = text;
  }
}

class Row {
  constructor(name) {
    this.element = $("lock").content.firstElementChild.cloneNode(true);
    const part = (selector) => this.element.querySelector(selector);
    [this.holders, this.waiters, this.queue] = [part(".holders"), part(".waiters"), part("ol")];
    part("h2").append(written(name));
    this.leadership = new Leadership(part(".leader"));
    screenWatch.observe(this.element);
    this.button = part("button");
    this.button.ariaLabel = `Break ${plain(name)}`;
    this.button.addEventListener("click", () => confirmBreak(this.lock));
    this.waiters.addEventListener("toggle", () => this.drawQueue());
  }

  draw(lock) {
    const isElection = elections.has(lock.name);
    if (lock === this.lock && isElection === this.isElection) return;
    Object.assign(this, { lock, isElection });
    const looks = JSON.stringify([lock, isElection], (key, value) => (key === "expires_in_ms" ? undefined : value));
    if (looks === this.looks) return this.tick();
    this.looks = looks;
    this.leadership.follow(lock);
    const holders = lock.holders.map(drawParty);
    this.holders.replaceChildren(...(holders.length ? holders : [make("li", "faint", isElection ? "Nobody leads" : "Nobody holds it")]));
    this.button.hidden = !lock.holders.length;
    this.waiters.hidden = !lock.waiters.length;
    this.waiters.classList.toggle("standbys", isElection);
    this.waiters.firstElementChild.textContent = count(lock.waiters.length, waiterOf(lock));
    this.drawQueue();
  }

  drawQueue() {
    const { waiters } = this.lock;
    this.queue.replaceChildren();
    if (!this.waiters.open) return;
    this.queue.append(...waiters.slice(0, MAX_WAITERS).map(drawParty));
    const more = waiters.length - MAX_WAITERS;
    if (more > 0) this.queue.append(make("li", "faint", `and ${count(more, `more ${waiterOf(this.lock)}`)}`));
  }

  tick() {
    if (this.lock.holders.length) drawTimes(this.holders, this.lock.holders);
    if (this.waiters.open) drawTimes(this.queue, this.lock.waiters.slice(0, MAX_WAITERS));
  }
}

const heldSince = (lock) => Math.min(...lock.holders.map((holder) => holder.since_unix_ms ?? Infinity));
const ORDERS = {
  name: () => 0, // the service sorts them
  waiters: (a, b) => isLeaderless(b) - isLeaderless(a) || contention(b) - contention(a),
  since: (a, b) => heldSince(a) - heldSince(b) || 0,
};

let drawing = false;
function draw() {
  if (drawing) return;
  drawing = true;
  requestAnimationFrame(() => {
    drawing = false;
    const terms = $("filter").value.toLowerCase().split(/\s+/).filter(Boolean);
    const matches = (text) => terms.every((term) => text.includes(term));
    $("main").hidden = !listedAt || !$("login").hidden;
    drawJobs(matches);
    if (view === "locks") {
      drawLocks(matches);
      drawChanges(matches, terms.join(" "));
      drawBreaks(matches);
    }
    drawQuestion();
  });
}

function drawLocks(matches) {
  const found = locks.filter((lock) => matches(lock.text)).sort(ORDERS[$("order").value]);
  const drawn = found.slice(0, MAX_LOCKS);
  const names = new Set(drawn.map((lock) => lock.name));
  const focused = document.activeElement, inside = $("locks").contains(focused);
  const alive = new Set(locks.map((lock) => lock.name));
  for (const [name, row] of rows) {
    if (!names.has(name)) row.element.remove();
    if (alive.has(name)) continue;
    rows.delete(name);
    screenWatch.unobserve(row.element);
    onScreen.delete(row.element);
  }
  $("none").hidden = found.length > 0;
  $("none").textContent = locks.length ? "No lock matches the filter" : "Nobody holds a lock or waits for one";
  let place = $("locks").firstElementChild;
  for (const lock of drawn) {
    if (!rows.has(lock.name)) rows.set(lock.name, new Row(nameOf(lock)));
    const row = rows.get(lock.name);
    row.draw(lock);
    if (row.element === place) place = place.nextElementSibling;
    else $("locks").insertBefore(row.element, place);
  }
  // Moving an element takes the focus from it.
  if (inside && document.activeElement !== focused) (focused.isConnected ? focused : $("locks")).focus({ preventScroll: true });
  const waiters = found.reduce((sum, lock) => sum + contention(lock), 0);
  const standbys = found.reduce((sum, lock) => sum + lock.waiters.length, 0) - waiters;
  const others = standbys ? `, ${count(standbys, "standby")}` : "";
  const part = found.length < locks.length ? `${found.length.toLocaleString("en")} of ` : "";
  const cut = found.length > drawn.length ? `; the page shows the first ${count(drawn.length, "lock")}` : "";
  setText("count", `${part}${count(locks.length, "lock")}, ${count(waiters, "waiter")}${others}${cut}`);
}

const WORDS = { held: "got", freed: "no longer holds", waiting: "waits for", left: "no longer waits for" };
const ELECTION_WORDS = { held: "leads", freed: "no longer leads", waiting: "stands by for", left: "no longer stands by for" };

function drawChange(change) {
  const { at_unix_ms, event, name, who } = change, entry = breakOf(change);
  const words = elections.has(name) ? ELECTION_WORDS : WORDS;
  const [time, party, lock] = [make("time", "", clock(at_unix_ms)), written(calledOf(who)), make("strong", "", written(nameOf(change)))];
  if (!entry) return make("li", event, time, " ", party, " ", make("span", "word", words[event] ?? event), " ", lock);
  const word = make("span", "word", "broke");
  return make("li", "broken", time, " ", written(shown(entry, "by")), " ", word, " ", lock, ", held by ", party, ...because(entry));
}

let drawnChanges = "";
function drawChanges(matches, terms) {
  const oldest = Date.now() + ahead - REMEMBERED_MS, { open } = $("changes");
  changes = changes.filter((change) => change.at_unix_ms >= oldest).slice(-REMEMBERED);
  const quiet = watchedSince > oldest ? `No changes since ${clock(watchedSince)}` : "No changes in the last 10 minutes";
  const none = watchedSince ? quiet : "Waiting for changes …";
  const broken = changes.filter(breakOf).length;
  const looks = [terms, open, none, broken, elections.size, changes.length, changes[0]?.at_unix_ms, changes.at(-1)?.at_unix_ms].join();
  if (looks === drawnChanges) return;
  drawnChanges = looks;
  // A client that got the lock has left the queue, which needs no line of its own.
  const key = ({ at_unix_ms, name, who }) => [at_unix_ms, name, about(who)].join();
  const got = new Set(changes.filter((change) => change.event === "held").map(key));
  const found = changes
    .filter((change) => change.event !== "left" || !got.has(key(change)))
    .filter((change) => matches(textOf(change, change.who)));
  const since = found.length && clock(found[0].at_unix_ms);
  $("changed").textContent = since ? `${count(found.length, "change")} since ${since}` : none;
  const drawn = open ? found.slice(-MAX_CHANGES).reverse() : [];
  $("changes").lastElementChild.replaceChildren(...drawn.map(drawChange));
}

// ---- Breaking a lock

const holdersOf = (lock) => (lock?.holders ?? []).map((holder) => holder.id).sort().join();

function confirmBreak(lock) {
  question = lock;
  $("question").replaceChildren("Break ", written(nameOf(lock)), "?");
  $("holding").replaceChildren(...lock.holders.map(drawParty));
  const { length } = lock.holders;
  const loss = length > 1 ? `All ${length} holders lose the lock. Their` : "The holder loses the lock. Its";
  const next = lock.waiters.length ? `The next ${waiterOf(lock)} gets the lock.` : "Nobody waits for the lock.";
  $("consequence").textContent = `${loss} work may still be running. ${next}`;
  // The page may not have read the jobs yet.
  if (jobs.entries?.some((job) => job.name === lock.name && job.schedule) ?? true) {
    const cure = make("code", "", "fencepost break --no-retry");
    $("consequence").append(" If this is a job with attempts left, a host repeats the run; ", cure, " prevents that.");
  }
  $("failed").textContent = "";
  $("reason").value = "";
  $("break").disabled = false;
  $("confirm").showModal();
}

/** The dialog asks about the holder that it names, and not about the next one. */
function drawQuestion() {
  if (!$("confirm").open || $("break").disabled) return;
  const now = locks.find((lock) => lock.name === question.name);
  if (holdersOf(now) !== holdersOf(question)) refuse("The lock has another holder now, or is free. Nothing was broken.");
}

function refuse(why) {
  $("break").disabled = true;
  $("failed").textContent = why;
}

$("break").addEventListener("click", async () => {
  const { name, holders } = question;
  $("break").disabled = true;
  try {
    const body = JSON.stringify({ if_holders: holders.map((holder) => holder.id), reason: $("reason").value });
    const headers = { "Content-Type": "application/json" };
    const answer = await ask(`v1/locks/-/break?name=${encodeURIComponent(name)}`, { method: "POST", headers, body });
    if ((await answer.json()).broken) $("confirm").close();
    else refuse("Nobody holds the lock any more. Nothing was broken.");
    lookAgain();
  } catch (problem) {
    refuse(problem.message);
  }
});

// ---- Token

async function login(problem) {
  $("refused").textContent = sessionStorage.getItem("token") ? problem.message : "";
  showStatus("The service needs a token", false);
  $("login").hidden = false;
  $("main").hidden = true;
  await once($("login"), "submit");
}

$("login").addEventListener("submit", (event) => {
  event.preventDefault();
  sessionStorage.setItem("token", $("token").value);
  $("token").value = "";
  $("login").hidden = true;
  showStatus("Connecting …", false);
  showRights();
});

/** Says what the token does not allow, before somebody tries it. The service refuses these two requests with the reason. */
async function showRights() {
  const refusal = (method, path) =>
    ask(path, { method }).then(() => "", ({ status, message }) => (status === 403 ? message : ""));
  const [toWrite, toSeeAll] = await Promise.all([refusal("OPTIONS", "v1/locks"), refusal("GET", "v1/locks/-")]);
  $("permissions").textContent = [toWrite, toSeeAll].filter(Boolean).join(". ");
  $("permissions").hidden = !toWrite && !toSeeAll;
  document.body.classList.toggle("reader", toWrite !== "");
  $("forget").hidden = false;
}

if (sessionStorage.getItem("token")) showRights();
$("forget").addEventListener("click", () => {
  sessionStorage.removeItem("token");
  location.reload();
});

// ---- View and filter

$("find").addEventListener("submit", (event) => event.preventDefault());
$("order").addEventListener("change", draw);
$("changes").addEventListener("toggle", draw);
$("filter").addEventListener("input", () => {
  // So a link can show one lock.
  history.replaceState(null, "", `#${new URLSearchParams({ view, filter: $("filter").value })}`);
  draw();
});
document.addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target.matches("input, select") || $("confirm").open) return;
  event.preventDefault();
  $("filter").focus();
});

// ---- Start

const VIEWS = {
  locks: { title: "Locks", filter: "Filter by lock, holder or waiter" },
  jobs: { title: "Jobs", filter: "Filter by job or host" },
};

function readAddress() {
  const stated = new URLSearchParams(location.hash.slice(1));
  view = stated.get("view") === "jobs" ? "jobs" : "locks";
  // The link that skips to the locks keeps the filter.
  if (!stated.has("locks")) $("filter").value = stated.get("filter") ?? "";
  document.body.dataset.view = view;
  document.title = VIEWS[view].title;
  $("filter").placeholder = $("filter").ariaLabel = VIEWS[view].filter;
  for (const name of Object.keys(VIEWS)) $(`to-${name}`).ariaCurrent = name === view ? "page" : null;
  draw();
}
addEventListener("hashchange", readAddress);
$("changes").open = matchMedia("(min-width: 64rem)").matches;
readAddress();
setInterval(() => {
  showAge();
  for (const row of rows.values()) row.tick();
}, 1000);
followLocks();
followChanges();
