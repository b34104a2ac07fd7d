/**
 * Gives each value a new id, and keeps it until it is deleted. The lowest bits of an id are the value's place in an
 * array, so the table skips the ids whose place is taken.
 *
 * It replaces a `Map` where every lock adds and deletes an entry. V8 links each discarded table of a `Map` to the next,
 * so the deleted values would survive the collections of young objects, which then take a quarter of the client's time.
 */
export class IdTable<T> {
  size = 0;
  /** Its length is a power of two, and it is at most half full. */
  #places: ({ id: number; value: T } | undefined)[] = [undefined, undefined];
  #lastId = 0;

  add(value: T): number {
    if (2 * ++this.size > this.#places.length) this.#grow();
    let id = this.#lastId + 1;
    while (this.#places[this.#placeOf(id)]) id++;
    this.#places[this.#placeOf(id)] = { id, value };
    this.#lastId = id;
    return id;
  }

  get(id: number): T | undefined {
    const entry = this.#places[this.#placeOf(id)];
    return entry?.id === id ? entry.value : undefined;
  }

  delete(id: number): void {
    if (this.get(id) === undefined) return;
    this.#places[this.#placeOf(id)] = undefined;
    this.size--;
  }

  /** Returns the values in the order of their ids. */
  values(): T[] {
    const entries = this.#places.filter((entry) => entry !== undefined);
    return entries.sort((one, other) => one.id - other.id).map(({ value }) => value);
  }

  #placeOf(id: number): number {
    return id & (this.#places.length - 1);
  }

  #grow(): void {
    const before = this.#places;
    this.#places = new Array(2 * before.length).fill(undefined);
    for (const entry of before) if (entry) this.#places[this.#placeOf(entry.id)] = entry;
  }
}
