package fencepost;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.regex.Pattern.CASE_INSENSITIVE;

import java.util.HexFormat;
import java.util.function.Function;
import java.util.regex.MatchResult;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * Users sometimes name a lock after a URL with a token. The name has to be stored as it is, so that all clients exclude
 * each other, but no exception or log line needs to repeat its secret. The rules are those of Rust's masking.rs.
 */
final class Masking {
    private static final Pattern WORD = Pattern.compile("\\S+", Pattern.UNICODE_CHARACTER_CLASS);
    private static final Pattern ENCODED_SLASHES = Pattern.compile("%2f%2f", CASE_INSENSITIVE);
    private static final Pattern ENCODED_BYTES = Pattern.compile("(?:%\\p{XDigit}{2})++");
    private static final Pattern QUERY = Pattern.compile("\\?.*");
    /** An option of a query, with its name as the group. Within a message, a quote can follow the URL. */
    private static final Pattern OPTION = Pattern.compile("([?&][^?&=]*)=[^&\"`]+");
    /** A name can be any URL, so {@code author} must not count, and neither do the harmless endings. */
    private static final Pattern SECRET_NAME =
            Pattern.compile("(auth|credentials?|pass(phrase|wd|word)?|token)$|secret", CASE_INSENSITIVE);
    private static final Pattern HARMLESS_NAME = Pattern.compile("(bypass|file|name|page_?token)$", CASE_INSENSITIVE);
    /**
     * A password can contain any character, so it ends at the last at sign. Digits between a host and a path are a
     * port, {@code PASSWORD} is how our own advice shows where a password goes, and {@code sha256:} begins the digest
     * of a container image.
     */
    private static final Pattern LOGIN =
            Pattern.compile("^(?:([^:/?\\[]+):(?!\\d+[/?,])|:)(?!PASSWORD@[^@]*$).*@(?!sha256:)");
    private static final Pattern REDIS_SCHEME = Pattern.compile("(^|[^a-zA-Z0-9+])(redis|valkey)[a-zA-Z0-9+]*$");
    /** As for {@code redis-cli}, a single word before the at sign is the password. */
    private static final Pattern REDIS_LOGIN = Pattern.compile("^[^:/?\\[]*@(?=[^@]*$)");

    private Masking() {}

    /** Returns the text with {@code ***} in place of the secrets of each URL in it. */
    static String masked(String text) {
        return replace(WORD, text, word -> maskedWord(word.group()));
    }

    private static String maskedWord(String word) {
        // The paths of files, nodes and requests contain a name in percent-encoding.
        String plain = !word.contains("://") && ENCODED_SLASHES.matcher(word).find() ? percentDecoded(word) : word;
        // An option can name another store, so a word can have several URLs.
        String[] pieces = plain.split("://", -1);
        StringBuilder shown = new StringBuilder(pieces[0]);
        for (int index = 1; index < pieces.length; index++) {
            shown.append("://").append(maskedUrl(pieces[index], REDIS_SCHEME.matcher(pieces[index - 1]).find()));
        }
        return plain.contentEquals(shown) ? word : shown.toString();
    }

    /** {@code url} is the part after the scheme and its slashes. */
    private static String maskedUrl(String url, boolean isRedis) {
        String shown = replace(QUERY, url, query -> replace(OPTION, query.group(), Masking::maskedOption));
        shown = LOGIN.matcher(shown).replaceFirst("$1:***@");
        return isRedis ? REDIS_LOGIN.matcher(shown).replaceFirst("***@") : shown;
    }

    private static String maskedOption(MatchResult option) {
        String name = option.group(1);
        boolean isSecret = SECRET_NAME.matcher(name).find() && !HARMLESS_NAME.matcher(name).find();
        return isSecret ? name + "=***" : option.group();
    }

    /** Unlike {@code URLDecoder}, it accepts any text. */
    private static String percentDecoded(String word) {
        return replace(
                ENCODED_BYTES, word, run -> new String(HexFormat.of().parseHex(run.group().replace("%", "")), UTF_8));
    }

    private static String replace(Pattern pattern, String text, Function<MatchResult, String> replacement) {
        return pattern.matcher(text).replaceAll(match -> Matcher.quoteReplacement(replacement.apply(match)));
    }
}
