package fencepost;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.Gson;
import com.google.gson.GsonBuilder;
import com.google.gson.JsonElement;
import com.google.gson.JsonPrimitive;
import com.google.gson.JsonSerializer;
import com.google.gson.stream.JsonReader;
import java.io.IOException;
import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.Date;
import java.util.HashMap;
import java.util.IdentityHashMap;
import java.util.Iterator;
import java.util.Map;
import java.util.Set;

/**
 * Converts the results and payloads of {@code once}. A plain Gson changes some values without an error, so this class
 * configures it to keep those that it can, and finds the others by comparing a result with what comes back.
 */
final class JsonCodec {
    /** A plain Gson drops null values and a date's milliseconds. It reads dates in both forms. */
    static final JsonCodec DEFAULT = new JsonCodec(new GsonBuilder()
            .serializeNulls()
            .registerTypeAdapter(Date.class, (JsonSerializer<Date>) (date, type, context) ->
                    new JsonPrimitive(new Date(date.getTime()).toInstant().toString()))
            .create());

    private final Gson results;
    /** Always writes null values, as the other languages do. */
    private final Gson payloads;

    JsonCodec(Gson gson) {
        boolean roundsNumbers = gson.fromJson("1", Object.class) instanceof Double;
        results = roundsNumbers ? gson.newBuilder().setObjectToNumberStrategy(JsonCodec::readExactly).create() : gson;
        payloads = gson.newBuilder().serializeNulls().create();
    }

    /** Throws if Gson cannot convert this type at all. */
    void checkType(Class<?> type) {
        results.getAdapter(type);
    }

    JsonElement writePayload(Object payload) {
        try {
            JsonElement json = payloads.toJsonTree(payload);
            if (json.isJsonNull()) {
                throw new IllegalArgumentException("Gson writes null for an anonymous or local class");
            }
            return json;
        } catch (RuntimeException | StackOverflowError error) {
            throw new InvalidRequestException("the payload cannot be written as JSON; pass plain data: " + error);
        }
    }

    JsonElement write(Object result) {
        JsonElement json = results.toJsonTree(result);
        if (!UTF_8.newEncoder().canEncode(json.toString())) {
            throw new IllegalArgumentException("it has half a surrogate pair, which UTF-8 cannot hold");
        }
        return json;
    }

    <T> T read(JsonElement json, Class<T> type) {
        return results.fromJson(json, type);
    }

    /**
     * Throws if {@code copy}, which was read back from the JSON of {@code original}, has lost some of its data. It is
     * no loss if the declared type is {@code Object} and the copy has maps and lists, or if an adapter omits a field.
     */
    void checkSame(Object original, Object copy) throws IllegalAccessException {
        compare(original, copy, Collections.newSetFromMap(new IdentityHashMap<>()));
    }

    /** {@code seen} ends the cycles that an adapter can restore. */
    private void compare(Object original, Object copy, Set<Object> seen) throws IllegalAccessException {
        if (original == null || original == copy || copy != null && !seen.add(copy)) {
            return;
        }
        Class<?> type = original.getClass();
        if (copy == null) {
            if (type.isAnonymousClass() || type.isLocalClass()) {
                throw changed(type, "null; declare it as a record or a static class");
            }
        } else if (original instanceof Map<?, ?> originals && copy instanceof Map<?, ?> copies) {
            Map<String, Object> byText = new HashMap<>();
            copies.forEach((key, value) -> byText.put(String.valueOf(key), value));
            for (Map.Entry<?, ?> entry : originals.entrySet()) {
                compare(entry.getValue(), byText.get(String.valueOf(entry.getKey())), seen);
            }
        } else if (original instanceof Collection<?> originals && copy instanceof Collection<?> copies) {
            Iterator<?> next = copies.iterator();
            for (Object element : originals) {
                compare(element, next.hasNext() ? next.next() : null, seen);
            }
        } else if (original instanceof Object[] originals && copy instanceof Object[] copies) {
            compare(Arrays.asList(originals), Arrays.asList(copies), seen);
        } else if (original instanceof Date && copy instanceof Date) {
            if (this == DEFAULT && !copy.equals(original)) {
                throw changed(type, "a less exact time; give the builder a gson with an adapter for it");
            }
        } else if (type == copy.getClass()) {
            compareFields(original, copy, seen);
        } else if (copy.getClass().isAssignableFrom(type)) {
            throw changed(type, "its superclass; declare the exact class, or give the builder a gson that knows both");
        }
    }

    private void compareFields(Object original, Object copy, Set<Object> seen) throws IllegalAccessException {
        for (Class<?> type = original.getClass(); type != null; type = type.getSuperclass()) {
            for (Field field : type.getDeclaredFields()) {
                boolean isWritten = (field.getModifiers() & (Modifier.STATIC | Modifier.TRANSIENT)) == 0;
                if (isWritten && !field.isSynthetic() && field.trySetAccessible()) {
                    compare(field.get(original), field.get(copy), seen);
                }
            }
        }
    }

    private static IllegalArgumentException changed(Class<?> type, String into) {
        return new IllegalArgumentException(type.getName() + " would come back from JSON as " + into);
    }

    /** Reads a number whose type is not declared as a Long or a Double, or as a BigDecimal if those would change it. */
    private static Number readExactly(JsonReader json) throws IOException {
        String text = json.nextString();
        if (text.matches("-?\\d+") && new BigInteger(text).bitLength() < Long.SIZE) {
            return Long.valueOf(text);
        }
        Double nearest = Double.valueOf(text);
        if (nearest.toString().equals(text)) {
            return nearest;
        }
        return new BigDecimal(text);
    }
}
