// The filter. It finds the entries whose text has each of its terms. A term is a phrase, and commas separate the terms.

/** Korean and accented letters have two encodings that look the same, and macOS uses the rarer one for file names. */
const lowered = (text) => text.normalize().toLowerCase();
const folded = (text) => lowered(text).replace(/\s+/g, " ");

/** The text of an entry for the filter: its name, and these further words. */
const searchable = (entry, ...words) => folded([entry.name, nameOf(entry), ...words].filter(Boolean).join(" "));

/** A short number at the end of a phrase is a whole number, so that "exit code 1" doesn't find the code 137. */
function contains(text, term) {
  if (!/ \d{1,3}$/.test(term)) return text.includes(term);
  return text.split(term).slice(1).some((rest) => !/^\d/.test(rest));
}

class Filter {
  constructor(typed) {
    this.whole = lowered(typed.trim());
    // A phrase needs no quotes, but people are used to them.
    this.terms = folded(typed).split(",").map((term) => term.replace(/^[ "“]+|[ "”]+$/g, "")).filter(Boolean);
  }

  get isEmpty() {
    return this.terms.length === 0;
  }

  /** `textFor` returns the text in which to look for a term. */
  matches(textFor) {
    return this.terms.every((term) => contains(textFor(term), term));
  }

  matchesAny(text) {
    return this.terms.some((term) => contains(text, term));
  }

  /** A filter with those terms that `text` doesn't have. */
  missingFrom(text) {
    return new Filter(this.terms.filter((term) => !contains(text, term)).join());
  }

  /** The entries that match, in this order, except that one with exactly the typed name comes first. */
  find(entries, order) {
    const found = entries.filter((entry) => this.matches((term) => entry.textFor(term))).sort(order);
    const exact = this.whole ? found.findIndex((entry) => lowered(nameOf(entry)) === this.whole) : -1;
    if (exact > 0) found.unshift(...found.splice(exact, 1));
    return found;
  }

  describeMiss(one) {
    const hasPhrase = this.terms.some((term) => term.includes(" "));
    return `No ${one} matches the filter${hasPhrase ? ". It looks for a whole phrase, so put commas between separate terms." : ""}`;
  }
}
