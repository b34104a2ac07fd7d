/** Lets calls with the same key run one after the other, in the order of their arrival. */
export class Turns<Key> {
  readonly #last = new Map<Key, Promise<unknown>>();

  /** Runs `use` at once. It has its turn when `earlier` resolves, which is `undefined` if nobody is ahead of it. */
  async take<T>(key: Key, use: (earlier: Promise<unknown> | undefined) => Promise<T>): Promise<T> {
    const earlier = this.#last.get(key);
    const end = Promise.withResolvers<void>();
    const forget = () => this.#last.get(key) === last && this.#last.delete(key);
    const last: Promise<unknown> = earlier ? Promise.all([earlier, end.promise]).then(forget) : end.promise;
    this.#last.set(key, last);
    try {
      return await use(earlier);
    } finally {
      end.resolve();
      if (!earlier) forget();
    }
  }
}
