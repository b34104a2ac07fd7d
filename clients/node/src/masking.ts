// Users sometimes name a lock after a URL with a token. The name has to be stored as it is, so that all clients exclude
// each other, but no error or warning needs to repeat its secret. The rules are those of Rust's masking.rs.

/** An option of a query, with its name as the group. Within a message, a quote can follow the URL. */
const OPTION = /([?&][^?&=]*)=[^&"`]+/g;
/** A name can be any URL, so `author` and `passenger` must not count, and neither do the harmless endings. */
const SECRET_NAME = /(auth|credentials?|pass(phrase|wd|word)?|token)$|secret/i;
const HARMLESS_NAME = /(bypass|file|name|page_?token)$/i;
/**
 * A password can contain a raw `@` or `/`, so it ends at the last `@`. Digits between a host and a path are a port,
 * `PASSWORD` is how our own advice shows where a password goes, and `@sha256:` begins the digest of a container image.
 */
const LOGIN = /^(?:([^:/?[]+):(?!\d+[/?,])|:)(?!PASSWORD@[^@]*$).*@(?!sha256:)/;
const REDIS_SCHEME = /(^|[^a-zA-Z0-9+])(redis|valkey)[a-zA-Z0-9+]*$/;
/** As for `redis-cli`, a single word before the `@` is the password. */
const REDIS_LOGIN = /^[^:/?[]*@(?=[^@]*$)/;

/** Returns `text` with `***` in place of the password of each URL in it, and of options such as `?token=…`. */
export function masked(text: string): string {
  return /:\/\/|%2f%2f/i.test(text) ? text.replace(/\S+/g, maskedWord) : text;
}

function maskedWord(word: string): string {
  // The paths of files, nodes and requests contain a name in percent-encoding.
  const plain = !word.includes("://") && /%2f%2f/i.test(word) ? percentDecoded(word) : word;
  // An option can name another store, so a word can have several URLs.
  const shown = plain.split("://").reduce((before, url) => `${before}://${maskedUrl(url, REDIS_SCHEME.test(before))}`);
  return shown === plain ? word : shown;
}

/** `url` is the part after `://`. */
function maskedUrl(url: string, isRedis: boolean): string {
  const maskOption = (option: string, name: string) =>
    SECRET_NAME.test(name) && !HARMLESS_NAME.test(name) ? `${name}=***` : option;
  const shown = url.replace(/\?.*/, (query) => query.replace(OPTION, maskOption)).replace(LOGIN, "$1:***@");
  return isRedis ? shown.replace(REDIS_LOGIN, "***@") : shown;
}

/** Unlike `decodeURIComponent`, it accepts any text. */
function percentDecoded(word: string): string {
  return word.replace(/(%[0-9a-f]{2})+/gi, (bytes) => Buffer.from(bytes.replaceAll("%", ""), "hex").toString());
}
