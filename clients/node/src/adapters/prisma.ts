// The adapter for Prisma Client, which runs an interactive transaction, and sees the work's calls through an extension.

import { hasMethods, insideTransaction, type Library, outsideTransaction } from "../adapter.js";

interface Prisma {
  readonly $connect?: unknown;
  $queryRawUnsafe(text: string): Promise<unknown[]>;
  $extends(extension: object): Prisma;
  $transaction(body: (tx: Prisma) => Promise<void>, options: object): Promise<void>;
}

interface Operation {
  model?: string;
  args: unknown;
  query(args: unknown): Promise<unknown>;
}

/** Prisma's limits of 5 s and 2 s would end work and waits that succeed with every other library. */
const NO_LIMITS = { timeout: 2 ** 31 - 1, maxWait: 2 ** 31 - 1 };

export const prisma: Library = {
  adapterOf(db) {
    if (!isPrisma(db)) return undefined;
    if (!db.$connect) throw insideTransaction();
    return {
      timeZone: "UTC",
      runTransaction(body, admit) {
        let ownText: string | undefined;
        // One call can take several statements, so one that the work has not awaited could go on after the check.
        const running = new Set<Promise<unknown>>();
        const $allOperations = async ({ model, args, query }: Operation) => {
          const text = model ? "" : String(Array.isArray(args) ? args[0] : Object(args).sql);
          if (text !== ownText) admit(text);
          const result = Promise.resolve(query(args));
          running.add(result);
          return await result.finally(() => running.delete(result));
        };
        const run = async (tx: Prisma) => {
          const send = async (text: string) => {
            await Promise.allSettled(running);
            ownText = text;
            return await tx.$queryRawUnsafe(text);
          };
          await body(tx, send).finally(() => Promise.allSettled(running));
        };
        return db.$extends({ query: { $allOperations } }).$transaction(run, NO_LIMITS);
      },
    };
  },

  lockTargetOf(tx) {
    if (!isPrisma(tx)) return undefined;
    if (tx.$connect) throw outsideTransaction();
    return { send: async (text) => await tx.$queryRawUnsafe(text), isOpen: true };
  },
};

function isPrisma(db: unknown): db is Prisma {
  return hasMethods<Prisma>(db, "$queryRawUnsafe");
}
