// The adapter for Prisma Client, which runs an interactive transaction, and sees the work's calls through an extension.

import type { FencepostError } from "../../errors.js";
import {
  type Admit,
  hasMethods,
  insideTransaction,
  type Library,
  outsideTransaction,
  unsupportedVersion,
} from "./adapter.js";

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
  name: "Prisma",
  query: (tx: Prisma, text) => tx.$queryRawUnsafe(text),

  adapterOf(db) {
    if (!isPrisma(db)) return undefined;
    if (!db.$connect) throw insideTransaction();
    return {
      timeZone: "UTC",
      runTransaction(body, admit) {
        const ownTexts = new Set<string>();
        // One call can take several statements, so one that the work has not awaited could go on after the check.
        const running = new Set<Promise<unknown>>();
        const $allOperations = async ({ model, args, query }: Operation) => {
          const text = model ? "" : String(Array.isArray(args) ? args[0] : Object(args).sql);
          if (!ownTexts.delete(text)) admit(text);
          const result = Promise.resolve(query(args));
          running.add(result);
          return await result.finally(() => running.delete(result));
        };
        const run = async (tx: Prisma) => {
          const send = async (text: string) => {
            await Promise.allSettled(running);
            ownTexts.add(text);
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
    return {
      send: async (text) => await tx.$queryRawUnsafe(text),
      isOpen: true,
      lend(admit, use) {
        const running = new Set<Promise<unknown>>();
        return use(lend(tx, admit, running)).finally(() => Promise.allSettled(running));
      },
    };
  },
};

/**
 * Recognizes the database or a transaction of `@prisma/orm-postgres`. We have no adapter for it, because its raw queries
 * return only the columns that the caller has declared, and only private members reach its connection.
 */
export function isPrisma8(db: unknown): boolean {
  return "orm" in Object(db) && "sql" in Object(db);
}

export function unsupportedPrisma(): FencepostError {
  return unsupportedVersion("Prisma 8", "Prisma 7 (npm install prisma@7 @prisma/client@7)");
}

/**
 * An open transaction takes no extension, so this is a view of it, of a model or of a lazy query. A query is admitted
 * when it is awaited, and is in `running` until its last statement has ended.
 */
function lend(target: object, admit: Admit, running: Set<Promise<unknown>>): object {
  const lendIfOurs = (value: unknown) => {
    const isOurs = isPrisma(value) || hasMethods<{ findMany: unknown }>(value, "findMany") || isQuery(value);
    return isOurs ? lend(value, admit, running) : value;
  };
  const lendingInner = (given: unknown) =>
    typeof given === "function" ? (inner: unknown) => given(lendIfOurs(inner)) : given;
  const start = async () => {
    admit("");
    const result = Promise.resolve(target);
    running.add(result);
    return await result.finally(() => running.delete(result));
  };

  return new Proxy(target, {
    get(_, name, lent) {
      const member = Reflect.get(target, name);
      if (typeof member !== "function" || name === "constructor") return lendIfOurs(member);
      return (...args: unknown[]) => {
        if (name === "then" || name === "catch" || name === "finally") return Object(start())[name](...args);
        // Prisma builds the inner client on `this`, and would take a view for a sibling of that transaction.
        if (name === "$transaction") return Reflect.apply(member, target, args.map(lendingInner));
        return lendIfOurs(Reflect.apply(member, lent, args));
      };
    },
  });
}

function isQuery(value: unknown): value is object {
  return Object(value)[Symbol.toStringTag] === "PrismaPromise";
}

function isPrisma(db: unknown): db is Prisma {
  return hasMethods<Prisma>(db, "$queryRawUnsafe");
}
