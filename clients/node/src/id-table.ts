/**
 * Gives each value a new id, and keeps it until it is deleted.
 *
 * It replaces a `Map` where every lock adds and deletes an entry. V8 links each discarded table of a `Map` to the next,
 * so the deleted values would survive the collections of young objects, which then take a quarter of the client's time.
 */
export class IdTable<T> {
  size = 0;
  readonly #values: Record<number, T> = {};
  #lastId = 0;

  add(value: T): number {
    this.#values[++this.#lastId] = value;
    this.size++;
    return this.#lastId;
  }

  get(id: number): T | undefined {
    return this.#values[id];
  }

  delete(id: number): void {
    if (this.#values[id] === undefined) return;
    delete this.#values[id];
    this.size--;
  }

  /** Returns the values in the order of their ids. */
  values(): T[] {
    return Object.values(this.#values);
  }
}
