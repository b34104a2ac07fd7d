// Starts the page, and switches between its views. The feeds and the stream of changes only collect data. `draw` builds
// the view anew from that data, after each answer and once a second, and `update` puts the differences on the screen.

const VIEWS = {
  locks: {
    title: "Locks",
    placeholder: "Filter by lock, holder or waiter",
    feed: locks,
    risk: "its holders and leaders may be gone",
    parts: [drawLocks, drawBreaks, drawChanges],
  },
  jobs: {
    title: "Jobs",
    placeholder: "Filter by job, host or state, such as “failed”",
    feed: jobs,
    risk: "later runs and failures are missing",
    parts: [drawJobs],
  },
};

let view = "locks";
let isDrawing = false;

function draw() {
  if (isDrawing) return;
  isDrawing = true;
  requestAnimationFrame(() => {
    isDrawing = false;
    if (session.signal.aborted) return;
    const { feed, risk, parts } = VIEWS[view];
    const filter = new Filter($("filter").value);
    if (feed.entries || feed.failure) $("main").hidden = false;
    drawAge(feed, risk);
    drawTroubled();
    for (const drawPart of parts) drawPart(filter);
    drawBreaking();
  });
}

/** "Live" is about the list that is on the screen. The age is beside the filter, which never scrolls out of sight. */
function drawAge(feed, risk) {
  const waiting = feed.entries ? "Waiting for the next list …" : "Connecting …";
  const failure = feed.failure && `Cannot read the ${view}. ${feed.failure}`;
  setText("state", feed.isCurrent ? "Live" : failure || waiting);
  $("state").classList.toggle("live", feed.isCurrent);
  $("age").hidden = feed.isCurrent || !feed.entries;
  if (!$("age").hidden) setText("age", `This list is ${span(feed.age)} old, so ${risk}.`);
}

function readAddress() {
  const stated = new URLSearchParams(location.hash.slice(1));
  view = stated.get("view") === "jobs" ? "jobs" : "locks";
  // The link that skips to the locks keeps the filter.
  if (!stated.has("locks")) $("filter").value = stated.get("filter") ?? "";
  document.body.dataset.view = view;
  document.title = VIEWS[view].title;
  $("filter").placeholder = $("filter").ariaLabel = VIEWS[view].placeholder;
  for (const name of Object.keys(VIEWS)) $(`to-${name}`).ariaCurrent = name === view ? "page" : null;
  VIEWS[view].feed.wake();
  draw();
}

/** The filter stays in sight in a long list, but its best matches are at the top. */
function showFromTop() {
  scrollTo(0, 0);
  draw();
}

function noteToggle({ target }) {
  if (target.key && target.open) opened.add(target.key);
  else opened.delete(target.key);
  draw();
}

addEventListener("hashchange", readAddress);
document.addEventListener("toggle", noteToggle, { capture: true }); // this event does not bubble
document.addEventListener("visibilitychange", draw);
document.addEventListener("scrollend", draw);
document.addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target.matches("input, select") || $("confirm").open) return;
  event.preventDefault();
  $("filter").focus();
});
$("find").addEventListener("submit", (event) => event.preventDefault());
$("order").addEventListener("change", showFromTop);
$("filter").addEventListener("input", () => {
  // So a link can show one lock.
  history.replaceState(null, "", `#${new URLSearchParams({ view, filter: $("filter").value })}`);
  showFromTop();
});

// The style keeps whatever gets the focus below the sticky filter, whose height varies.
new ResizeObserver(() => document.documentElement.style.setProperty("--find", `${$("find").offsetHeight}px`)).observe($("find"));
$("changes").open = $("breaks").open = matchMedia("(min-width: 64rem)").matches;
readAddress();
showPermissions();
setInterval(draw, 1000);
for (const feed of [locks, jobs, breaks]) feed.follow();
followChanges();
