// The filter, which searches the text that `searchable` has made of each entry.

/** Korean and accented letters have two encodings that look the same, and macOS uses the rarer one for file names. */
const folded = (text) => text.normalize().toLowerCase();

/** The text of an entry for the filter: its name, and these further words. */
const searchable = (entry, ...words) => folded([entry.name, nameOf(entry), ...words].filter(Boolean).join(" "));

class Filter {
  constructor(typed) {
    this.whole = folded(typed.trim());
    this.terms = this.whole.split(/\s+/).filter(Boolean);
  }

  matches(text) {
    return this.terms.every((term) => text.includes(term));
  }

  /** The entries that match, in this order, except that one with exactly the typed name comes first. */
  find(entries, order) {
    const found = entries.filter((entry) => this.matches(entry.text)).sort(order);
    const exact = this.whole ? found.findIndex((entry) => folded(nameOf(entry)) === this.whole) : -1;
    if (exact > 0) found.unshift(...found.splice(exact, 1));
    return found;
  }
}
