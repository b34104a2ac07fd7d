// Finds PostgreSQL's own error in what a library has thrown.

export interface ServerError {
  /** The SQLSTATE. */
  code: string;
  message: string;
  detail?: string | undefined;
  hint?: string | undefined;
}

/** Returns the first of the server's errors among `error` and its causes, or the first that has one of these codes. */
export function findServerError(error: unknown, ...codes: string[]): ServerError | undefined {
  const seen = new Set([error]);
  for (const each of seen) {
    const { cause, errors, original, meta, originalCode, originalMessage, ...own } = Object(each);
    // Prisma renames the fields, and Node's own errors have a code too, such as EPIPE.
    const code = originalCode ?? ("severity" in own ? own.code : undefined);
    if (typeof code === "string" && (codes.length === 0 || codes.includes(code))) {
      return { code, message: originalMessage ?? Object(each).message, detail: own.detail, hint: own.hint };
    }
    // `original` is Sequelize's name for the cause, and `meta` is Prisma's.
    for (const next of [cause, original, meta?.driverAdapterError, ...(Array.isArray(errors) ? errors : [])])
      seen.add(next);
  }
  return undefined;
}
