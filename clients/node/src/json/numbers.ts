// The numbers in a stored result. Other languages have larger integers than JavaScript, so one that is not safe comes back
// as a string. Node's own numbers of that size are doubles, which we write with an exponent so that they stay numbers.

const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;
/** A number can only be rounded if it has an exponent or over 15 digits. Text in a string can match too. */
const LONG_NUMBER = /(?<![\w".-])-?\d(?:[\d.]{15}|[\d.]*[eE])[\d.eE+-]*/g;

/** Like `JSON.parse`, but an integer that is not safe, or a fraction that JavaScript would round, becomes a string. */
export function parseExactly(text: string): unknown {
  if ((text.match(LONG_NUMBER) ?? []).every(fits)) return JSON.parse(text);
  return JSON.parse(
    text.replace(STRING_OR_NUMBER, (token) => (token[0] === '"' || fits(token) ? token : `"${token}"`)),
  );
}

/** Like `JSON.parse`, but `JSON.stringify` writes the large numbers of the result as `text` has them. */
export function parseVerbatim(text: string): unknown {
  if (!text.match(LONG_NUMBER)) return JSON.parse(text);
  return JSON.parse(text, (_, value, context?: { source: string }) =>
    isUnsafeInteger(value) ? Object(JSON).rawJSON(context?.source) : value,
  );
}

export function isUnsafeInteger(value: unknown): value is number {
  return Number.isInteger(value) && !Number.isSafeInteger(value);
}

/** Returns what `JSON.stringify` writes with an exponent. */
export function markedAsDouble(value: number): unknown {
  return Object(JSON).rawJSON(value.toExponential());
}

function fits(token: string): boolean {
  const number = Number(token);
  if (/^-?\d+$/.test(token)) return Number.isSafeInteger(number);
  if (String(number) === token) return true;
  const digitsOf = (text: string) => text.replace(/[eE].*|[-.]/g, "").replace(/^0+|(?<!0)0+$/g, "");
  // Some languages write a double with 17 digits, and not with as few as they can.
  const spellings = token.includes(".") ? [String(number), number.toPrecision(17)] : [String(number)];
  return spellings.map(digitsOf).includes(digitsOf(token));
}
