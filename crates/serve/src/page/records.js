// Follows what the store remembers, and shows who broke locks. All scripts are one module, in which page.js comes first.

const moment = (unixMs) => new Date(unixMs).toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "medium" });
const since = (unixMs) => Date.now() + ahead - unixMs;

/** The answer of `v1/NAME`, which the page reads again and again. */
class Records {
  /** `undefined` before the first answer. */
  entries;
  failure = "";
  /** Ends the pause before the next request. */
  wake = () => {};

  constructor(name) {
    $("login").addEventListener("submit", () => this.wake());
    $("confirm").addEventListener("close", () => this.wake());
    this.follow(name);
  }

  async follow(name) {
    for (;;) {
      await visible();
      const woken = new Promise((done) => (this.wake = done));
      const began = performance.now();
      try {
        this.entries = await (await ask(`v1/${name}`)).json();
        this.failure = "";
      } catch (problem) {
        this.failure = problem.status === 401 ? "" : `Cannot read the ${name}. ${problem.message}`;
      }
      // A slow answer lengthens the pause, to spare the store. `wake` can shorten it, but not below a second.
      const pause = sleep(Math.min(LOOK_EVERY_MS + (performance.now() - began) * 9, 30_000));
      draw();
      await sleep(1000);
      await Promise.race([woken, pause]);
    }
  }
}

// ---- Breaks

const breaks = new Records("breaks");

/** The break that caused a change, if any. */
const breakOf = ({ event, name, who }) =>
  event === "freed" && breaks.entries?.find((entry) => entry.name === name && entry.holders?.includes(who.id));

const because = (entry) => (entry.reason ? [": ", make("q", "", written(shown(entry, "reason")))] : []);

function drawBreak(entry) {
  const name = make("strong", "", written(nameOf(entry)));
  return make("li", "", make("time", "faint", moment(entry.at_unix_ms)), " ", written(shown(entry, "by")), " broke ", name, ...because(entry));
}

let drawnBreaks = "";
function drawBreaks(matches) {
  const found = (breaks.entries ?? []).filter((entry) => matches(textOf(entry)));
  const looks = JSON.stringify([found, breaks.failure]);
  if (looks === drawnBreaks) return;
  drawnBreaks = looks;
  const [summary, list] = $("breaks").children;
  $("breaks").hidden = !found.length && !breaks.failure;
  summary.textContent = breaks.failure || count(found.length, "broken lock");
  list.replaceChildren(...found.map(drawBreak));
}
