package fencepost.json;

import com.google.gson.Gson;
import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.TypeAdapter;
import com.google.gson.TypeAdapterFactory;
import com.google.gson.reflect.TypeToken;
import com.google.gson.stream.JsonReader;
import com.google.gson.stream.JsonWriter;
import java.io.IOException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.Arrays;
import java.util.Collection;
import java.util.Comparator;
import java.util.Map;
import java.util.Set;
import java.util.Spliterator;
import java.util.stream.IntStream;
import java.util.stream.Stream;

/** Makes Gson sort the elements of a payload's sets, whose own order can differ from one JVM to the next. */
public enum SortedSets implements TypeAdapterFactory {
    ALL,
    /** See {@code Payloads} for why the others keep their order. */
    WHERE_ORDER_VARIES;

    @Override
    public <T> TypeAdapter<T> create(Gson gson, TypeToken<T> type) {
        if (!Set.class.isAssignableFrom(type.getRawType()) && type.getRawType() != Collection.class) {
            return null;
        }
        TypeAdapter<T> usual = gson.getDelegateAdapter(this, type);
        return new TypeAdapter<T>() {
            @Override
            public void write(JsonWriter json, T value) throws IOException {
                if (value instanceof Set<?> set && json instanceof CanonicalJson canonical) {
                    canonical.writeSet(usual, value, set.size());
                } else if (value instanceof Set<?> set && (SortedSets.this == ALL || hasVaryingOrder(set))) {
                    gson.getAdapter(JsonElement.class).write(json, sort(set, usual.toJsonTree(value)));
                } else {
                    usual.write(json, value);
                }
            }

            @Override
            public T read(JsonReader json) throws IOException {
                return usual.read(json);
            }
        };
    }

    private JsonElement sort(Set<?> set, JsonElement written) {
        if (!(written instanceof JsonArray items) || items.size() != set.size()) {
            return written; // the program's own adapter has written it
        }
        // The view of an EnumSet looks like one of Set.of, and has to keep its order.
        Object[] elements = set.toArray();
        boolean byOrdinal = this != ALL && set.stream().allMatch(Enum.class::isInstance);
        String[] texts = items.asList().stream().map(CanonicalJson::of).toArray(String[]::new);
        Comparator<Integer> order = Comparator
                .<Integer>comparingInt(place -> byOrdinal ? ((Enum<?>) elements[place]).ordinal() : 0)
                .thenComparing(place -> texts[place], CanonicalJson.BY_BYTES);

        JsonArray sorted = new JsonArray();
        IntStream.range(0, elements.length).boxed().sorted(order).forEach(place -> sorted.add(items.get(place)));
        return sorted;
    }

    /** The spliterator shows what kind of set is behind a view. Each JVM shuffles those of {@code Set.of} anew. */
    private static boolean hasVaryingOrder(Set<?> set) {
        Spliterator<?> cursor = set.spliterator();
        String kind = cursor.getClass().getName();
        if (cursor.hasCharacteristics(Spliterator.ORDERED)) {
            return false;
        } else if (kind.contains("HashMap$")) {
            return hasVaryingHash(set);
        }
        String name = set.getClass().getName();
        return Stream.of("ImmutableCollections$", "Collections$Unmodifiable", "AbstractMap$")
                .anyMatch(prefix -> name.startsWith("java.util." + prefix));
    }

    /** Whether the hash code depends on an object's identity, as that of an enum does. */
    private static boolean hasVaryingHash(Object value) {
        if (value instanceof Collection<?> elements) {
            return elements.stream().anyMatch(SortedSets::hasVaryingHash);
        } else if (value instanceof Map<?, ?> map) {
            return hasVaryingHash(map.keySet()) || hasVaryingHash(map.values());
        } else if (value instanceof Record && hasImplicitHash(value.getClass())) {
            return Arrays.stream(value.getClass().getDeclaredFields())
                    .filter(field -> !Modifier.isStatic(field.getModifiers()) && field.trySetAccessible())
                    .anyMatch(field -> hasVaryingHash(RoundTrip.valueOf(field, value)));
        }
        return value != null && value.hashCode() == System.identityHashCode(value);
    }

    private static boolean hasImplicitHash(Class<?> record) {
        return Arrays.stream(record.getDeclaredMethods()).filter(method -> method.getName().equals("hashCode"))
                .map(Method::getModifiers).anyMatch(Modifier::isFinal);
    }
}
