package fencepost.json;

import com.google.gson.JsonElement;
import com.google.gson.JsonParser;
import com.google.gson.JsonPrimitive;
import java.lang.reflect.Field;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.lang.reflect.Type;
import java.util.HashSet;
import java.util.Set;

/** Converts results with the program's ObjectMapper. It calls that by reflection, so as not to depend on Jackson. */
public final class JacksonResults implements JsonLibrary {
    private final Object mapper;
    private final Class<?> javaType;

    private JacksonResults(Object mapper) throws NoSuchMethodException {
        this.mapper = mapper;
        javaType = mapper.getClass().getMethod("constructType", Type.class).getReturnType();
        mapper.getClass().getMethod("writerFor", javaType);
    }

    /** Returns null unless {@code mapper} is an ObjectMapper. */
    public static JsonLibrary of(Object mapper) {
        try {
            return new JacksonResults(mapper);
        } catch (NoSuchMethodException other) {
            return null;
        }
    }

    @Override
    public void checkReadable(Type type) {
        probe(resolve(type), resolve(type), "%s", new HashSet<>());
    }

    /** Without the declared type, Jackson would leave out the type ids of a list's elements. */
    @Override
    public JsonElement write(Object value, Type type) {
        Object writer = call(mapper, "writerFor", new Class<?>[] {javaType}, resolve(type));
        String text = (String) call(writer, "writeValueAsString", new Class<?>[] {Object.class}, value);
        return JsonParser.parseString(text);
    }

    @Override
    public Object read(JsonElement json, Type type) {
        return read(json.toString(), resolve(type));
    }

    /**
     * Jackson finds that it cannot create a class only when it reads one. So this reads an empty object in the place of
     * each {@code part} of the type, and looks for the one exception that blames the class rather than the input.
     */
    private void probe(Object whole, Object part, String template, Set<Object> seen) {
        if (!seen.add(part)) {
            return;
        }
        try {
            read(template.formatted("{}"), whole);
        } catch (IllegalArgumentException error) {
            if (error.getCause().getClass().getSimpleName().equals("InvalidDefinitionException")) {
                throw error;
            }
        }

        if ((Boolean) get(part, "isContainerType")) {
            String element = (Boolean) get(part, "isMapLikeType") ? "{\"0\":%s}" : "[%s]";
            probe(whole, get(part, "getContentType"), template.formatted(element), seen);
        } else if (get(part, "getRawClass") instanceof Class<?> type && !type.getName().startsWith("java.")) {
            for (Field field : type.getDeclaredFields()) {
                if (!Modifier.isStatic(field.getModifiers())) {
                    String member = "{" + new JsonPrimitive(field.getName()) + ":%s}";
                    probe(whole, resolve(field.getGenericType()), template.formatted(member), seen);
                }
            }
        }
    }

    private Object read(String json, Object type) {
        return call(mapper, "readValue", new Class<?>[] {String.class, javaType}, json, type);
    }

    private Object resolve(Type type) {
        return call(mapper, "constructType", new Class<?>[] {Type.class}, type);
    }

    private static Object get(Object target, String name) {
        return call(target, name, new Class<?>[0]);
    }

    private static Object call(Object target, String name, Class<?>[] parameters, Object... arguments) {
        try {
            Method method = target.getClass().getMethod(name, parameters);
            method.trySetAccessible(); // the mapper can be of an anonymous class
            return method.invoke(target, arguments);
        } catch (ReflectiveOperationException error) {
            Throwable cause = error instanceof InvocationTargetException ? error.getCause() : error;
            throw new IllegalArgumentException(cause.getMessage(), cause);
        }
    }
}
