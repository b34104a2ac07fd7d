package fencepost.json;

import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.Date;
import java.util.HashMap;
import java.util.IdentityHashMap;
import java.util.Iterator;
import java.util.Map;
import java.util.Set;

/** Compares a result with the copy that was read from its JSON, to find data that a retry would not get. */
public final class RoundTrip {
    /** It ends the cycles that an adapter can restore. */
    private final Set<Object> seen = Collections.newSetFromMap(new IdentityHashMap<>());
    /** A program that has chosen its own format for dates has also chosen their precision. */
    private final boolean comparesDates;
    private Class<?> flattened;

    /** Creates one for a single comparison. */
    public RoundTrip(boolean comparesDates) {
        this.comparesDates = comparesDates;
    }

    /**
     * Throws if {@code copy} has lost some of the data. It is no loss if an adapter omits a field, or if an object
     * whose declared type is {@code Object} comes back as a map. Returns the class of such an object, or null.
     */
    public Class<?> compare(Object original, Object copy) {
        if (original == null || original == copy || copy != null && !seen.add(copy)) {
            return flattened;
        }
        Class<?> type = original.getClass();
        if (copy == null) {
            if (type.isAnonymousClass() || type.isLocalClass()) {
                throw changed(type, "null; declare it as a record or a static class");
            }
        } else if (isEmpty(copy) && isContainer(original)) {
            return flattened; // if the field was left out, the original can be an ORM's lazy collection
        } else if (original instanceof Map<?, ?> originals && copy instanceof Map<?, ?> copies) {
            Map<String, Object> byText = new HashMap<>();
            copies.forEach((key, value) -> byText.put(String.valueOf(key), value));
            originals.forEach((key, value) -> compare(value, byText.get(String.valueOf(key))));
        } else if (original instanceof Set<?> originals && copy instanceof Set<?> copies && copies.equals(originals)) {
            return flattened; // their orders can differ
        } else if (original instanceof Collection<?> originals && copy instanceof Collection<?> copies) {
            Iterator<?> next = copies.iterator();
            originals.forEach(element -> compare(element, next.hasNext() ? next.next() : null));
        } else if (original instanceof Object[] originals && copy instanceof Object[] copies) {
            compare(Arrays.asList(originals), Arrays.asList(copies));
        } else if (original instanceof Date && copy instanceof Date) {
            if (comparesDates && !copy.equals(original)) {
                throw changed(type, "a less exact time; return an Instant instead");
            }
        } else if (type == copy.getClass()) {
            compareFields(original, copy);
        } else if (copy.getClass().isAssignableFrom(type)) {
            throw changed(type, "its superclass; name the exact class, or a sealed interface");
        } else if (copy instanceof Map) {
            flattened = type;
        }
        return flattened;
    }

    private void compareFields(Object original, Object copy) {
        for (Class<?> type = original.getClass(); type != null; type = type.getSuperclass()) {
            for (Field field : type.getDeclaredFields()) {
                boolean isWritten = (field.getModifiers() & (Modifier.STATIC | Modifier.TRANSIENT)) == 0;
                if (isWritten && !field.isSynthetic() && field.trySetAccessible()) {
                    compare(valueOf(field, original), valueOf(field, copy));
                }
            }
        }
    }

    private static boolean isContainer(Object value) {
        return value instanceof Collection || value instanceof Map;
    }

    private static boolean isEmpty(Object value) {
        return value instanceof Map<?, ?> map ? map.isEmpty() : value instanceof Collection<?> all && all.isEmpty();
    }

    /** The caller has made the field accessible. */
    static Object valueOf(Field field, Object owner) {
        try {
            return field.get(owner);
        } catch (IllegalAccessException error) {
            throw new AssertionError("the field is accessible", error);
        }
    }

    private static IllegalArgumentException changed(Class<?> type, String into) {
        return new IllegalArgumentException(type.getName() + " would come back from JSON as " + into);
    }
}
