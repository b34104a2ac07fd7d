package fencepost.spring;

import java.lang.reflect.AnnotatedElement;
import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.util.Arrays;
import java.util.Collection;
import java.util.Map;
import java.util.Set;

/**
 * Takes rolled-back entities out of the relations of Hibernate's other entities, just before those are refreshed.
 * Before version 7.4, {@code refresh} first cascades along the relations in memory, and dooms the transaction at an
 * entity that has no row. This reads the fields, since Hibernate's own model of them differs in each major version.
 */
final class CascadingRelations {
    private CascadingRelations() {}

    /** {@code owner} is an entity or one of its embedded values, and {@code gone} compares by identity. */
    static void remove(Object owner, Set<Object> gone) throws ReflectiveOperationException {
        for (Class<?> type = owner.getClass(); type != null; type = type.getSuperclass()) {
            for (Field field : type.getDeclaredFields()) {
                if (isPersistent(field) && field.trySetAccessible()) {
                    removeFrom(field, owner, gone);
                }
            }
        }
    }

    private static void removeFrom(Field field, Object owner, Set<Object> gone) throws ReflectiveOperationException {
        Object value = field.get(owner);
        if (gone.contains(value)) {
            field.set(owner, null);
        } else if (value instanceof Collection<?> elements && isLoadedRelation(value)) {
            elements.removeIf(gone::contains);
        } else if (value instanceof Map<?, ?> entries && isLoadedRelation(value)) {
            entries.values().removeIf(gone::contains);
        } else if (value != null && has(value.getClass(), "Embeddable")) {
            remove(value, gone);
        }
    }

    /** The refresh would not restore any other field. */
    private static boolean isPersistent(Field field) {
        return (field.getModifiers() & (Modifier.STATIC | Modifier.TRANSIENT)) == 0 && !field.isSynthetic()
                && !has(field, "Transient");
    }

    /** After a flush, every collection that Hibernate stores is of one of its own classes. */
    private static boolean isLoadedRelation(Object collection) throws ReflectiveOperationException {
        return collection.getClass().getName().startsWith("org.hibernate.collection.")
                && (Boolean) EntityManagers.get(collection, "wasInitialized");
    }

    /** It goes by the name, since JPA's annotations are in either {@code javax} or {@code jakarta}. */
    private static boolean has(AnnotatedElement element, String annotation) {
        return Arrays.stream(element.getAnnotations())
                .anyMatch(each -> each.annotationType().getSimpleName().equals(annotation));
    }
}
