// Users sometimes name a lock after a database's URL. The name has to be stored as it is, so that all clients exclude
// each other, but no error or warning needs to repeat its password. Masking.java has the same rules.

/** A query parameter such as `?password=` or `&access_token=`, and its value. `?password_file=` names no secret. */
const PARAMETER = /([?&](?=[^\s=&?]*?(?:pass|secret|token|auth|credential))[^\s=&?]*(?<!file)=)[^\s&"`]+/gi;
/** A password can contain a raw `@` or `/`, so it ends at the last `@`. Digits before a path are a port. */
const PASSWORD = /(:\/\/[^\s:/?[]*:)(?!\d+[/?,])\S{1,512}(?=@)/g;
/** As for `redis-cli`, a single word before the `@` is the password. */
const REDIS_PASSWORD = /((?:redis|valkey)[\w+]{0,16}:\/\/)[^\s:/?]{1,512}(?=@[^\s@]*(?:\s|$))/g;

/** Returns `text` with `***` in place of the secrets of each URL in it. */
export function masked(text: string): string {
  if (!text.includes("://") && !text.includes("=")) return text;
  return text.replace(PARAMETER, "$1***").replace(PASSWORD, "$1***").replace(REDIS_PASSWORD, "$1***");
}
