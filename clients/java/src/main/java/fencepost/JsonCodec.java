package fencepost;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.Gson;
import com.google.gson.JsonElement;
import com.google.gson.reflect.TypeToken;
import fencepost.json.GsonResults;
import fencepost.json.JacksonResults;
import fencepost.json.JsonLibrary;
import fencepost.json.RoundTrip;
import java.lang.reflect.GenericArrayType;
import java.lang.reflect.ParameterizedType;
import java.lang.reflect.Type;
import java.lang.reflect.TypeVariable;
import java.lang.reflect.WildcardType;
import java.util.Arrays;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/**
 * Converts the results of {@code once}, so that a retry gets what the work has returned. It refuses a type before the
 * work if that cannot come back from JSON, and afterwards compares each result with what does come back.
 */
final class JsonCodec {
    static final JsonCodec DEFAULT = new JsonCodec(new GsonResults(GsonResults.DEFAULT), GsonResults.DEFAULT);

    final Payloads payloads;

    private final JsonLibrary library;
    private final Set<Type> checkedTypes = ConcurrentHashMap.newKeySet();

    private JsonCodec(JsonLibrary library, Gson forPayloads) {
        this.library = library;
        this.payloads = new Payloads(forPayloads);
    }

    /** Either can be null. Payloads stay with Gson, or a host that changes to Jackson would refuse the others' keys. */
    static JsonCodec of(Gson gson, Object objectMapper) {
        Gson chosen = gson == null ? GsonResults.DEFAULT : gson;
        JsonLibrary library = objectMapper == null ? new GsonResults(chosen) : JacksonResults.of(objectMapper);
        if (library == null) {
            throw new InvalidRequestException("jackson needs an ObjectMapper, but got " + objectMapper.getClass());
        }
        return new JsonCodec(library, chosen);
    }

    /** Throws an {@link InvalidRequestException} if a retry could not get this type. */
    void checkType(Type type) {
        if (checkedTypes.contains(type)) {
            return;
        }
        LazyWork.refuseAsResult(TypeToken.get(type).getRawType());
        if (!isComplete(type)) {
            throw new InvalidRequestException(type.getTypeName() + " doesn't say which classes it holds, so a retry "
                    + "would get others, and the work has not run; name them all, as in "
                    + "new ResultType<List<Ticket>>() {}");
        }
        try {
            library.checkReadable(type);
        } catch (RuntimeException error) {
            throw new InvalidRequestException("a retry could not read " + type.getTypeName() + " from JSON, so the "
                    + "work has not run: " + error.getMessage(), error);
        }
        checkedTypes.add(type);
    }

    /** Returns the JSON of the result of {@code key}, or throws if that would lose some of its data. */
    JsonElement write(String key, Object result, Type type) {
        if (Futures.isFuture(result)) {
            throw new IllegalArgumentException("it is a future; wait for its value inside the work");
        }
        JsonElement json = library.write(result, type);
        if (!UTF_8.newEncoder().canEncode(json.toString())) {
            throw new IllegalArgumentException("it has half a surrogate pair, which UTF-8 cannot hold");
        }

        Object copy;
        try {
            copy = library.read(json, type);
        } catch (Exception | Error error) { // an adapter may succeed for a later caller
            ResultWarning.cannotRead(key, error);
            return json;
        }
        Class<?> flattened = new RoundTrip(this == DEFAULT).compare(result, copy);
        if (flattened != null && type == Map.class) {
            Log.warn("a retry of " + key + " gets a map in place of each " + flattened.getName() + "; in place of "
                    + "Map.class, name the type of the values, as in new ResultType<Map<String, Ticket>>() {}");
        }
        return json;
    }

    @SuppressWarnings("unchecked") // the caller has got `type` together with T
    <T> T read(String key, JsonElement json, Type type) {
        try {
            return (T) library.read(json, type);
        } catch (RuntimeException error) {
            throw new FencepostException("not-kept", "the work of " + key + " is done, but its stored result is not "
                    + "a " + type.getTypeName() + "; ask for the type that the first call had", error).withHttpStatus();
        }
    }

    /** {@code Map.class} stands for a JSON object, as {@code Object.class} does for any JSON. */
    private static boolean isComplete(Type type) {
        if (type instanceof Class<?> plain) {
            return plain.isArray()
                    ? isComplete(plain.getComponentType())
                    : plain == Map.class || plain.getTypeParameters().length == 0;
        } else if (type instanceof ParameterizedType generic) {
            return Arrays.stream(generic.getActualTypeArguments()).allMatch(JsonCodec::isComplete);
        } else if (type instanceof GenericArrayType array) {
            return isComplete(array.getGenericComponentType());
        } else if (type instanceof WildcardType wildcard) {
            return isComplete(wildcard.getUpperBounds()[0]);
        }
        return !(type instanceof TypeVariable);
    }
}
