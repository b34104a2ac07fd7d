// The type of a stored result, which describes what stringify.ts does to it.

type Json = string | number | boolean | null | readonly Json[] | { readonly [key: string]: Json };

/** JSON omits these from objects, and writes null for them elsewhere. */
// biome-ignore lint/suspicious/noConfusingVoidType: work without a result has this type
type Omitted = undefined | void | ((...args: never[]) => unknown);

/** These keep their contents where JSON doesn't look. `arrayBuffer` stands for a `Response` and its relatives. */
type Opaque =
  | symbol
  | RegExp
  | Iterable<unknown>
  | AsyncIterable<unknown>
  | { readonly [Symbol.toStringTag]: string }
  | { arrayBuffer(): unknown };

/**
 * The type of a result of `once`, which has been through JSON. For example, a `Date` and a `bigint` become strings, and methods
 * are left out. A value that JSON cannot hold, such as a `Map` or an `Error`, becomes {@link NotStored}.
 *
 * The getters of a class are left out too, but TypeScript sees them as `readonly` fields. So those become optional if
 * the class has private members, and in any other class, a getter stays in the type although it has no value.
 */
export type Jsonified<T> = unknown extends T ? T : T extends Omitted ? null : Value<T>;

/** Takes the place of a `T` that `once` cannot store, so that code which uses it doesn't compile. Return plain data. */
export interface NotStored<T> {
  readonly "once cannot store this value; return plain data instead": T;
}

type Value<T> = T extends Json
  ? T
  : T extends { toJSON(): infer Written }
    ? Jsonified<Written>
    : T extends bigint
      ? string
      : T extends Uint8Array | ArrayBuffer
        ? { type: "Buffer"; data: number[] }
        : T extends readonly unknown[]
          ? { [Index in keyof T]: Jsonified<T[Index]> }
          : T extends Opaque
            ? NotStored<T>
            : keyof Error extends keyof T
              ? NotStored<T>
              : Fields<Own<T>>;

type Fields<T> = { [Key in keyof T as KeptKey<Key, T[Key]>]: Member<T[Key]> };

/** Makes possible getters optional. Only a class with private members differs from the copy of its public ones. */
type Own<T> = Pick<T, keyof T> extends T ? T : Omit<T, ReadonlyKey<T>> & Partial<Pick<T, ReadonlyKey<T>>>;

type ReadonlyKey<T, Key extends keyof T = keyof T> = Key extends unknown
  ? IsIdentical<Pick<T, Key>, Readonly<Pick<T, Key>>> extends true
    ? Key
    : never
  : never;

/** Unlike `extends`, this comparison heeds `readonly`. */
type IsIdentical<A, B> =
  (<Probe>() => Probe extends A ? 1 : 0) extends <Probe>() => Probe extends B ? 1 : 0 ? true : false;

/** `never` for a property that JSON leaves out. In this file, `unknown extends T` tests for `any` and `unknown`. */
type KeptKey<Key, T> = Key extends symbol ? never : unknown extends T ? Key : [T] extends [Omitted] ? never : Key;

/** Like `Jsonified`, for a property. If JSON omits its value, it reads as `undefined` rather than `null`. */
type Member<T> = unknown extends T ? T : T extends Omitted ? undefined : Value<T>;
