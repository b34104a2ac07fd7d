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
    placeholder: "Filter by job, error or host, such as “failed, web-1”",
    feed: jobs,
    risk: "later runs and failures are missing",
    parts: [drawJobs],
  },
};

const USUAL_ORDER = "waiters";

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
    if (feed.entries || failureOfFeed(feed)) $("main").hidden = false;
    drawAge(feed, risk);
    drawTroubled();
    for (const drawPart of parts) drawPart(filter);
    drawQuestions();
  });
}

/** A reading of the jobs waits 10 s for the store, so that of the locks is the first to learn of an outage. */
const failureOfFeed = (feed) => feed.failure || (locks.isStoreDown ? locks.failure : "");

/** "Live" is about the list that is on the screen. The age is beside the filter, which never scrolls out of sight. */
function drawAge(feed, risk) {
  const waiting = feed.entries ? "Waiting for the next list …" : "Connecting …";
  const failure = failureOfFeed(feed) && `Cannot read the ${view}. ${failureOfFeed(feed)}`;
  setText("state", failure || (feed.isCurrent ? "Live" : waiting));
  $("state").classList.toggle("live", feed.isCurrent && !failure);
  $("age").hidden = feed.isCurrent || !feed.entries;
  if (!$("age").hidden) setText("age", `This list is ${span(feed.age)} old, so ${risk}.`);
}

function readAddress() {
  const stated = new URLSearchParams(location.hash.slice(1));
  view = stated.get("view") === "jobs" ? "jobs" : "locks";
  $("filter").value = stated.get("filter") ?? "";
  $("order").value = Object.hasOwn(ORDERS, stated.get("order")) ? stated.get("order") : USUAL_ORDER;
  document.body.dataset.view = view;
  document.title = VIEWS[view].title;
  $("filter").placeholder = $("filter").ariaLabel = VIEWS[view].placeholder;
  drawLinks();
  VIEWS[view].feed.wake();
  draw();
}

/** Lets a link show one lock, and a reload keep the filter and the order. */
function addressOf(name, filter) {
  const order = $("order").value;
  return `#${new URLSearchParams({ view: name, ...(filter && { filter }), ...(order !== USUAL_ORDER && { order }) })}`;
}

function drawLinks() {
  for (const name of Object.keys(VIEWS)) {
    $(`to-${name}`).href = addressOf(name, "");
    $(`to-${name}`).ariaCurrent = name === view ? "page" : null;
  }
}

function applyFilterAndOrder() {
  history.replaceState(null, "", addressOf(view, $("filter").value));
  drawLinks();
  // The filter stays in sight in a long list, but its best matches are at the top.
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
$("order").addEventListener("change", applyFilterAndOrder);
$("filter").addEventListener("input", applyFilterAndOrder);
$("skip").addEventListener("click", (event) => {
  event.preventDefault(); // the link would replace the address
  $("locks").focus();
});

// The style keeps whatever gets the focus below the sticky filter, whose height varies.
new ResizeObserver(() => document.documentElement.style.setProperty("--find", `${$("find").offsetHeight}px`)).observe($("find"));
$("changes").open = $("breaks").open = matchMedia("(min-width: 64rem)").matches;
readAddress();
showPermissions();
setInterval(draw, 1000);
for (const feed of [locks, jobs, breaks]) feed.follow();
followChanges();
