/** Enough to keep a store busy at a distance of some milliseconds. */
const MAX_RUNNING = 64;

/**
 * Lets the renewals of one client take turns. Each request needs a connection to itself, so leases that are due together
 * would otherwise open thousands, which costs more than the renewals do.
 */
export class RenewalQueue {
  readonly #waiting = new Set<() => void>();
  #running = 0;

  /**
   * Returns whether the renewal has to wait, in which case `start` is called at its turn. A renewal that asks again
   * while it is in the queue has waited for long enough, and may begin at once.
   */
  enqueueIfFull(start: () => void): boolean {
    if (this.#running < MAX_RUNNING || this.#waiting.has(start)) return false;
    this.#waiting.add(start);
    return true;
  }

  begin(start: () => void): void {
    this.#waiting.delete(start);
    this.#running++;
  }

  end(): void {
    this.#running--;
    for (const start of this.#waiting) {
      if (this.#running >= MAX_RUNNING) return;
      this.#waiting.delete(start);
      start();
    }
  }
}
