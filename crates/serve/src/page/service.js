// Requests to the service, and its streams of events.

/** The service writes to a stream every 15 s at least. After this silence, the connection is dead. */
const SILENT_MS = 40_000;
const STORE_DOWN = "/problems/unavailable";

/** Aborted once the service has refused the token. The page then asks for nothing more, and closes its stream. */
const session = new AbortController();

let ahead = 0; // how far the service's clock is ahead of this one, in ms
const serviceTime = () => Date.now() + ahead;
const since = (unixMs) => serviceTime() - unixMs;

class Refused extends Error {
  /** `status` is 0 if there was no answer. `type` is that of the service's problem, if it has sent one. */
  constructor(status, message, type) {
    super(message.replace(/^./, (first) => first.toUpperCase()));
    this.status = status;
    this.type = type;
  }
}

function noAnswer() {
  throw new Refused(0, "The service does not answer");
}

async function ask(path, options = {}) {
  const token = sessionStorage.getItem("token");
  const headers = { ...options.headers, ...(token && { Authorization: `Bearer ${token}` }) };
  const request = { signal: AbortSignal.timeout(20_000), cache: "no-store", ...options, headers };
  const answer = await fetch(path, request).catch(noAnswer);
  const difference = Date.parse(answer.headers.get("date")) - Date.now();
  if (Math.abs(difference - ahead) > 2000) ahead = difference; // the header has whole seconds
  if (answer.ok) return answer;

  const problem = await answer.json().catch(() => ({}));
  const refusal = new Refused(answer.status, explain(problem) ?? `The service answered with status ${answer.status}`, problem.type);
  if (answer.status === 401) session.abort(refusal);
  throw refusal;
}

/** On this page, "the server" would pass for the service, although the library means that of the store. */
function explain({ type, title, detail }) {
  return type === STORE_DOWN ? `${title}: ${detail.replaceAll(/\bthe server\b/g, "the store")}` : detail;
}

const askForJson = async (path, options) => (await ask(path, options)).json().catch(noAnswer);

/** Calls `onEvent` for each event of a stream, until the stream ends, the token is refused, or nobody sees this tab. */
async function listen(path, onEvent) {
  const closer = new AbortController();
  const close = () => closer.abort();
  document.addEventListener("visibilitychange", close, { signal: closer.signal });
  session.signal.addEventListener("abort", close, { signal: closer.signal });
  let silence = setTimeout(close, SILENT_MS);
  try {
    const answer = await ask(path, { signal: closer.signal });
    const stream = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let text = ""; ; ) {
      const { value, done } = await stream.read();
      if (done) return;
      clearTimeout(silence);
      silence = setTimeout(close, SILENT_MS);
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
    close();
  }
}

const sleep = (ms) => new Promise((done) => setTimeout(done, ms));

/** Waits while the tab is hidden, since browsers open few connections to one service. `false` if the token was refused. */
async function mayAsk() {
  while (document.hidden) await new Promise((done) => document.addEventListener("visibilitychange", done, { once: true }));
  return !session.signal.aborted;
}
