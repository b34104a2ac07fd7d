package fencepost.json;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.JsonElement;
import com.google.gson.TypeAdapter;
import com.google.gson.stream.JsonWriter;
import java.io.IOException;
import java.io.Writer;
import java.math.BigDecimal;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Comparator;
import java.util.Deque;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.StringJoiner;

/**
 * Gives each JSON value the text that crates/fencepost/src/once/json/canonical.rs gives it. Databases keep digests of
 * this text, so it must never change. Gson writes straight into it, because a tree takes many times the memory.
 */
public final class CanonicalJson extends JsonWriter {
    public static final Comparator<String> BY_BYTES =
            Comparator.comparing(text -> text.getBytes(UTF_8), Arrays::compareUnsigned);

    private final long limit;
    private final Deque<Container> open = new ArrayDeque<>();
    /** The bytes so far in the usual form of JSON, without spaces. */
    private long size;
    private String name;
    /** Negative unless the next value is a set. */
    private int sizeOfNextSet = -1;
    private String text = "null";
    private String loneString;

    /** Ends the writing as soon as the value has exceeded the limit. */
    public static final class TooLarge extends RuntimeException {
        private static final long serialVersionUID = 1L;
    }

    /** An array or object that has not ended yet. {@code name} is its own, if it is the member of an object. */
    private interface Container {
        String name();
    }

    private record Members(String name, Map<String, String> texts) implements Container {}

    private record Items(String name, StringBuilder text) implements Container {}

    private record SetItems(String name, int size, List<String> texts) implements Container {}

    /** Throws {@link TooLarge} as soon as the text exceeds {@code limit} bytes. */
    public CanonicalJson(long limit) {
        super(Writer.nullWriter());
        this.limit = limit;
    }

    /** Returns the canonical text of a tree. */
    public static String of(JsonElement json) {
        CanonicalJson writer = new CanonicalJson(Long.MAX_VALUE);
        GsonResults.DEFAULT.toJson(json, writer);
        return writer.loneString == null ? writer.text : quote(writer.loneString);
    }

    /** Returns the whole value if that is a string, which is neither quoted nor limited. Otherwise it returns null. */
    public String loneString() {
        return loneString;
    }

    /** Returns the text of any other value. */
    public String text() {
        return text;
    }

    /** Sorts the set's elements, unless the program's own adapter writes something other than an array of them. */
    <T> void writeSet(TypeAdapter<T> adapter, T set, int elements) throws IOException {
        sizeOfNextSet = elements;
        adapter.write(this, set);
        sizeOfNextSet = -1;
    }

    @Override
    public JsonWriter beginArray() {
        return begin(sizeOfNextSet < 0
                ? new Items(name, new StringBuilder("["))
                : new SetItems(name, sizeOfNextSet, new ArrayList<>()));
    }

    @Override
    public JsonWriter endArray() {
        if (open.peek() instanceof SetItems set) {
            if (set.texts.size() == set.size) {
                set.texts.sort(BY_BYTES);
            }
            return end("[" + String.join(",", set.texts) + "]");
        }
        return end(((Items) open.element()).text.append(']').toString());
    }

    @Override
    public JsonWriter beginObject() {
        return begin(new Members(name, new LinkedHashMap<>()));
    }

    @Override
    public JsonWriter endObject() {
        Map<String, String> members = ((Members) open.element()).texts;
        List<String> keys = new ArrayList<>(members.keySet());
        keys.sort(BY_BYTES);
        StringJoiner joined = new StringJoiner(",", "{", "}");
        keys.forEach(key -> joined.add(quoteAndCount(key) + ":" + members.get(key)));
        return end(joined.toString());
    }

    @Override
    public JsonWriter name(String next) {
        name = next;
        return this;
    }

    @Override
    public JsonWriter value(String value) {
        if (open.isEmpty()) {
            loneString = value;
            return this;
        }
        return value == null ? nullValue() : add(quoteAndCount(value));
    }

    @Override
    public JsonWriter value(Number value) {
        if (value == null) {
            return nullValue();
        }
        String usual = value.toString();
        count(usual.length());
        BigDecimal number = new BigDecimal(usual).stripTrailingZeros();
        return add(number.signum() == 0 ? "0" : number.unscaledValue() + "e" + -(long) number.scale());
    }

    /** Gson writes each byte of an array through this, so it avoids the cost of a {@code BigDecimal}. */
    @Override
    public JsonWriter value(long value) {
        String usual = Long.toString(value);
        count(usual.length());
        int digits = usual.length();
        while (digits > 0 && usual.charAt(digits - 1) == '0') {
            digits--;
        }
        return add(value == 0 ? "0" : usual.substring(0, digits) + "e" + (usual.length() - digits));
    }

    @Override
    public JsonWriter value(double value) {
        return value(Double.valueOf(value));
    }

    @Override
    public JsonWriter value(float value) {
        return value(Float.valueOf(value));
    }

    @Override
    public JsonWriter value(boolean value) {
        return addWord(Boolean.toString(value));
    }

    @Override
    public JsonWriter value(Boolean value) {
        return value == null ? nullValue() : value(value.booleanValue());
    }

    @Override
    public JsonWriter nullValue() {
        return open.peek() instanceof Members && !getSerializeNulls() ? this : addWord("null");
    }

    @Override
    public JsonWriter jsonValue(String value) {
        throw new UnsupportedOperationException("an adapter has written raw JSON");
    }

    private JsonWriter begin(Container container) {
        count(2);
        sizeOfNextSet = -1;
        open.push(container);
        return this;
    }

    private JsonWriter end(String whole) {
        name = open.pop().name();
        return add(whole);
    }

    private JsonWriter addWord(String word) {
        count(word.length());
        return add(word);
    }

    /** Adds a finished value to its container, and counts the comma and the colon before it. */
    private JsonWriter add(String value) {
        Container container = open.peek();
        if (container instanceof Items items) {
            String comma = items.text.length() == 1 ? "" : ",";
            count(comma.length());
            items.text.append(comma).append(value);
        } else if (container instanceof SetItems set) {
            count(set.texts.isEmpty() ? 0 : 1);
            set.texts.add(value);
        } else if (container instanceof Members members) {
            count(members.texts.isEmpty() ? 1 : 2);
            members.texts.put(name, value);
        } else {
            text = value;
        }
        return this;
    }

    private String quoteAndCount(String value) {
        count(value.length()); // first, so that a huge one is not copied
        String quoted = quote(value);
        count(quoted.getBytes(UTF_8).length - value.length());
        return quoted;
    }

    private void count(int bytes) {
        size += bytes;
        if (size > limit) {
            throw new TooLarge();
        }
    }

    /** Gson would also escape U+2028 and U+2029. */
    private static String quote(String value) {
        StringBuilder quoted = new StringBuilder(value.length() + 2).append('"');
        for (char letter : value.toCharArray()) {
            int place = letter > '\\' ? -1 : "\"\\\b\f\n\r\t".indexOf(letter);
            if (place >= 0) {
                quoted.append('\\').append("\"\\bfnrt".charAt(place));
            } else if (letter < ' ') {
                quoted.append("\\u00").append(letter / 16).append(Character.forDigit(letter % 16, 16));
            } else {
                quoted.append(letter);
            }
        }
        return quoted.append('"').toString();
    }
}
