package fencepost;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonPrimitive;
import java.math.BigDecimal;
import java.util.Arrays;
import java.util.Comparator;
import java.util.stream.Collectors;

/**
 * Gives each JSON value the text that crates/fencepost/src/once/json/canonical.rs gives it. Databases keep digests of
 * this text, so it must never change.
 */
final class CanonicalJson {
    static final Comparator<String> BY_BYTES =
            Comparator.comparing(text -> text.getBytes(UTF_8), Arrays::compareUnsigned);

    private CanonicalJson() {}

    static String of(JsonElement json) {
        if (json instanceof JsonObject members) {
            return members.keySet().stream().sorted(BY_BYTES).map(key -> quote(key) + ":" + of(members.get(key)))
                    .collect(Collectors.joining(",", "{", "}"));
        } else if (json instanceof JsonArray items) {
            return items.asList().stream().map(CanonicalJson::of).collect(Collectors.joining(",", "[", "]"));
        } else if (json instanceof JsonPrimitive value && value.isNumber()) {
            BigDecimal number = new BigDecimal(value.getAsString()).stripTrailingZeros();
            return number.signum() == 0 ? "0" : number.unscaledValue() + "e" + -(long) number.scale();
        }
        return json instanceof JsonPrimitive value && value.isString() ? quote(value.getAsString()) : json.toString();
    }

    /** Gson would also escape U+2028 and U+2029. */
    private static String quote(String text) {
        StringBuilder quoted = new StringBuilder("\"");
        for (char letter : text.toCharArray()) {
            int place = "\"\\\b\f\n\r\t".indexOf(letter);
            if (place >= 0) {
                quoted.append('\\').append("\"\\bfnrt".charAt(place));
            } else {
                quoted.append(letter < ' ' ? String.format("\\u%04x", (int) letter) : letter);
            }
        }
        return quoted.append('"').toString();
    }
}
