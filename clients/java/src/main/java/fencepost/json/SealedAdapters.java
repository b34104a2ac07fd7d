package fencepost.json;

import com.google.gson.Gson;
import com.google.gson.JsonIOException;
import com.google.gson.JsonObject;
import com.google.gson.JsonParseException;
import com.google.gson.JsonPrimitive;
import com.google.gson.TypeAdapter;
import com.google.gson.TypeAdapterFactory;
import com.google.gson.reflect.TypeToken;
import com.google.gson.stream.JsonReader;
import com.google.gson.stream.JsonToken;
import com.google.gson.stream.JsonWriter;
import java.io.IOException;
import java.lang.reflect.Modifier;
import java.lang.reflect.ParameterizedType;
import java.lang.reflect.Type;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;

/**
 * Lets Gson convert a sealed type for which it has no adapter. A value stands under the simple name of its class, as in
 * <code>{"Paid": {"receipt": 7}}</code>, which is also how Rust's serde writes an enum. Only a permitted class is ever
 * created, so whoever can write to the store cannot choose another.
 */
final class SealedAdapters implements TypeAdapterFactory {
    @Override
    public <T> TypeAdapter<T> create(Gson gson, TypeToken<T> type) {
        if (!type.getRawType().isSealed()) {
            return null;
        }
        TypeAdapter<T> usual = gson.getDelegateAdapter(this, type);
        return lacksConstructor(type, usual) ? new ByName<>(gson, type).nullSafe() : usual;
    }

    /** Whether {@code adapter} is Gson's last resort for an abstract type, which can write it but not read it. */
    static boolean lacksConstructor(TypeToken<?> type, TypeAdapter<?> adapter) {
        boolean isReflective = adapter.getClass().getName().contains(".ReflectiveTypeAdapterFactory");
        try {
            if (isReflective && Modifier.isAbstract(type.getRawType().getModifiers())) {
                adapter.fromJsonTree(new JsonObject()); // it succeeds if the program has an InstanceCreator
            }
            return false;
        } catch (JsonIOException noConstructor) {
            return true;
        }
    }

    private record Variant(Class<?> type, TypeAdapter<Object> adapter) {}

    private static final class ByName<T> extends TypeAdapter<T> {
        private final Map<String, Variant> variants = new LinkedHashMap<>();

        @SuppressWarnings("unchecked") // each adapter gets only instances of its variant
        ByName(Gson gson, TypeToken<T> sealed) {
            List<Class<?>> permitted = List.of(sealed.getRawType().getPermittedSubclasses());
            for (Class<?> type : permitted) {
                String name = type.getSimpleName();
                boolean isUnique = permitted.stream().filter(each -> each.getSimpleName().equals(name)).count() == 1;
                var adapter = (TypeAdapter<Object>) gson.getAdapter(withArguments(type, sealed));
                variants.put(isUnique ? name : type.getName(), new Variant(type, adapter));
            }
        }

        @Override
        public void write(JsonWriter json, T value) throws IOException {
            var variant = variants.entrySet().stream().filter(each -> each.getValue().type().isInstance(value))
                    .findFirst().orElseThrow();
            variant.getValue().adapter().write(json.beginObject().name(variant.getKey()), value);
            json.endObject();
        }

        @Override
        @SuppressWarnings("unchecked") // each variant is a T
        public T read(JsonReader json) throws IOException {
            if (json.peek() == JsonToken.STRING) {
                return (T) readConstant(json.nextString());
            }
            json.beginObject();
            Variant variant = variants.get(json.nextName());
            if (variant == null) {
                throw new JsonParseException("expected one of " + variants.keySet() + " at " + json.getPath());
            }
            Object value = variant.adapter().read(json);
            json.endObject();
            return (T) value;
        }

        /** Gson writes an enum's constant by that enum's adapter, whatever type is declared. */
        private Object readConstant(String name) {
            List<Object> matches = variants.values().stream().filter(variant -> variant.type().isEnum())
                    .map(variant -> variant.adapter().fromJsonTree(new JsonPrimitive(name)))
                    .filter(constant -> constant != null).toList();
            if (matches.size() != 1) {
                throw new JsonParseException("expected a constant of exactly one of " + variants.keySet());
            }
            return matches.get(0);
        }
    }

    /** For {@code Ok<T> implements Result<T>} and {@code Result<Ticket>}, returns {@code Ok<Ticket>}. */
    private static TypeToken<?> withArguments(Class<?> variant, TypeToken<?> sealed) {
        if (variant.getTypeParameters().length == 0 || !(sealed.getType() instanceof ParameterizedType actual)) {
            return TypeToken.get(variant);
        }
        List<Type> passedOn = Stream.concat(Stream.of(variant.getGenericSuperclass()),
                        Arrays.stream(variant.getGenericInterfaces()))
                .filter(parent -> parent instanceof ParameterizedType each && each.getRawType() == actual.getRawType())
                .flatMap(parent -> Arrays.stream(((ParameterizedType) parent).getActualTypeArguments())).toList();
        Type[] arguments = Arrays.stream(variant.getTypeParameters())
                .map(own -> passedOn.contains(own)
                        ? actual.getActualTypeArguments()[passedOn.indexOf(own)]
                        : TypeToken.get(own.getBounds()[0]).getRawType())
                .toArray(Type[]::new);
        return TypeToken.getParameterized(variant, arguments);
    }
}
