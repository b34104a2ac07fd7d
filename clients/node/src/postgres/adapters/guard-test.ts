// Most libraries show us the work's statements only through members that they don't document. If a new version renamed one,
// the guard of `Loan` would vanish without a word, so the first work with each library begins with a statement of ours.

import { warn } from "../../errors.js";
import type { Library } from "./adapter.js";
import type { Loan } from "./loan.js";

/** Each call needs its own test of a library, because the two lend a transaction in different ways. */
const TESTED = { fenced: new Set<Library>(), transactionOnce: new Set<Library>() };

/** Warns if a statement through `tx` goes around `loan`, which must be open. It sends one only at the first call. */
export function testGuard(
  call: keyof typeof TESTED,
  library: Library | undefined,
  tx: unknown,
  loan: Loan,
): Promise<void> | undefined {
  if (!library?.query || TESTED[call].has(library)) return undefined;
  return Promise.resolve(library.query(tx as never, "SELECT 1")).then(() => {
    if (!loan.hasSeenStatement && !TESTED[call].has(library)) {
      warn(
        `with this version of ${library.name}, ${call} cannot see the work's statements, so it cannot refuse a COMMIT, ` +
          "or one that comes after the work has ended; use a version from " +
          "docs/languages/node-databases.md#supported-versions",
      );
    }
    TESTED[call].add(library);
  });
}
