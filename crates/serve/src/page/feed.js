// Reads a list from the service again and again, and knows how old the last one is.

const READ_EVERY_MS = 5000;
/** A list of this age has missed a reading, so the page no longer shows it as current. */
const CURRENT_MS = READ_EVERY_MS + 3000;
const RETRY_MS = 2000;

class Feed {
  /** `undefined` before the first answer. */
  entries;
  /** Why the last reading failed, if it did. */
  failure = "";
  /** Whether that was because the store doesn't answer. */
  isStoreDown = false;
  /** Ends the pause before the next reading. */
  wake = () => {};

  #read;
  /** When the page asked for `entries`, on both clocks. */
  #askedAt;
  #tookBefore = 0;

  constructor(read) {
    this.#read = read;
  }

  /** The steady clock stops while a laptop sleeps, and the wall clock can be set back. */
  get age() {
    return Math.max(performance.now() - this.#askedAt.steady, Date.now() - this.#askedAt.wall);
  }

  get isCurrent() {
    return this.entries !== undefined && !this.failure && this.age <= CURRENT_MS;
  }

  async follow() {
    while (await mayAsk()) {
      const woken = new Promise((done) => (this.wake = done));
      const due = sleep(READ_EVERY_MS);
      const rest = await this.#readOnce();
      draw();
      await sleep(rest);
      if (!this.failure) await Promise.race([woken, due]);
    }
  }

  /** Returns the shortest pause before the next reading. */
  async #readOnce() {
    const askedAt = { steady: performance.now(), wall: Date.now() };
    try {
      this.entries = await this.#read();
    } catch (problem) {
      this.failure = problem.message;
      this.isStoreDown = problem.type === STORE_DOWN;
      return RETRY_MS;
    }
    this.failure = "";
    this.isStoreDown = false;
    this.#askedAt = askedAt;

    // A long list takes the store some time, and most of its time must stay free for other clients. The shorter of two
    // durations counts, so that an answer which an outage has held up does not delay the next one.
    const took = performance.now() - askedAt.steady;
    const usual = Math.min(took, this.#tookBefore);
    this.#tookBefore = took;
    return Math.min(Math.max(200, usual * 3), 30_000);
  }
}
