package fencepost;

import java.util.List;
import java.util.regex.Pattern;

/**
 * Users sometimes name a lock after a database's URL. The name has to be stored as it is, so that all clients exclude
 * each other, but no exception or log line needs to repeat its password. Node's masking.ts has the same rules.
 */
final class Masking {
    /** A query parameter such as {@code ?password=}, and its value. {@code ?password_file=} names no secret. */
    private static final Pattern PARAMETER = Pattern.compile(
            "([?&](?=[^\\s=&?]*?(?:pass|secret|token|auth|credential))[^\\s=&?]*(?<!file)=)[^\\s&\"`]+",
            Pattern.CASE_INSENSITIVE);
    /** A password can contain any character, so it ends at the last at sign. Digits before a path are a port. */
    private static final Pattern PASSWORD = Pattern.compile("(://[^\\s:/?\\[]*:)(?!\\d+[/?,])\\S{1,512}(?=@)");
    /** As for {@code redis-cli}, a single word before the at sign is the password. */
    private static final Pattern REDIS_PASSWORD =
            Pattern.compile("((?:redis|valkey)[\\w+]{0,16}://)[^\\s:/?]{1,512}(?=@[^\\s@]*(?:\\s|$))");

    private Masking() {}

    /** Returns the text with {@code ***} in place of the secrets of each URL in it. */
    static String masked(String text) {
        if (!text.contains("://") && !text.contains("=")) {
            return text;
        }
        String shown = text;
        for (Pattern secret : List.of(PARAMETER, PASSWORD, REDIS_PASSWORD)) {
            shown = secret.matcher(shown).replaceAll("$1***");
        }
        return shown;
    }
}
