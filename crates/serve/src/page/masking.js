// Hides the passwords of URLs in names and labels, by the same rules as the library's messages.

/** Returns the text with `***` in place of each URL's password, and of options such as `?token=…`. */
function masked(text) {
  if (!text.includes("://")) return text;
  // An option can name another store, so a word can have several URLs.
  const maskUrl = (shown, url) => {
    const isRedis = /(^|[^a-z0-9+])(redis|valkey)[a-z0-9+]*$/.test(shown);
    return `${shown}://${withoutPassword(withoutSecretOptions(url), isRedis)}`;
  };
  return text.replace(/\S+/g, (word) => word.split("://").reduce(maskUrl));
}

/** A password may contain a raw `@` or `/`, so it ends at the last `@`. */
function withoutPassword(url, isRedis) {
  // In `host:8080/users/ann@example.com`, the colon begins a port.
  const shown = url.replace(/^(?:([^:/?[]+):(?!\d+[/?,])|:).*@/, "$1:***@");
  // As for `redis-cli`, a single word before the `@` is the password.
  return isRedis ? shown.replace(/^[^:/?[]*@/, "***@") : shown;
}

function withoutSecretOptions(url) {
  const isSecret = (name) => /(auth|credentials?|pass(phrase|wd|word)?|token)$|secret(?!.*file$)/i.test(name);
  const maskOption = (option, name) => (isSecret(name) ? `${name}=***` : option);
  return url.replace(/\?.*/, (query) => query.replace(/([?&][^?&=]*)=[^&"`]+/g, maskOption));
}
