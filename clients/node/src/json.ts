type Json = string | number | boolean | null | readonly Json[] | { readonly [key: string]: Json };

/** JSON omits these from objects, and writes null for them elsewhere. */
// biome-ignore lint/suspicious/noConfusingVoidType: work without a result has this type
type Omitted = undefined | void | symbol | ((...args: never[]) => unknown);

/**
 * The type of a result of `once`, which has been through JSON. For example, a `Date` becomes a string, a `Map` becomes
 * an empty object, and methods are left out.
 */
export type Jsonified<T> = unknown extends T ? T : T extends Omitted ? null : Value<T>;

type Value<T> = T extends Json
  ? T
  : T extends { toJSON(): infer Written }
    ? Jsonified<Written>
    : T extends bigint
      ? never
      : T extends ReadonlyMap<unknown, unknown> | ReadonlySet<unknown> | RegExp
        ? Record<never, never>
        : T extends readonly unknown[]
          ? { [Index in keyof T]: Jsonified<T[Index]> }
          : { [Key in keyof T as KeptKey<Key, T[Key]>]: Member<T[Key]> };

/** `never` for a property that JSON leaves out. In this file, `unknown extends T` tests for `any` and `unknown`. */
type KeptKey<Key, T> = Key extends symbol ? never : unknown extends T ? Key : [T] extends [Omitted] ? never : Key;

/** Like `Jsonified`, for a property. If JSON omits its value, it reads as `undefined` rather than `null`. */
type Member<T> = unknown extends T ? T : T extends Omitted ? undefined : Value<T>;

export function throughJson<T>(value: T): Jsonified<T> {
  return JSON.parse(JSON.stringify(value) ?? "null");
}
