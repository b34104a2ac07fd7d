package fencepost.json;

import com.google.gson.Gson;
import com.google.gson.GsonBuilder;
import com.google.gson.JsonElement;
import com.google.gson.JsonPrimitive;
import com.google.gson.JsonSerializer;
import com.google.gson.TypeAdapter;
import com.google.gson.TypeAdapterFactory;
import com.google.gson.reflect.TypeToken;
import com.google.gson.stream.JsonReader;
import java.io.IOException;
import java.lang.reflect.Type;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.util.Date;
import java.util.List;

/** Converts results with Gson. A plain one changes some values without an error, so this configures it to keep them. */
public final class GsonResults implements JsonLibrary {
    /** A plain Gson drops null values and a date's milliseconds. It reads dates in both forms. */
    public static final Gson DEFAULT = new GsonBuilder()
            .serializeNulls()
            .registerTypeAdapter(Date.class, (JsonSerializer<Date>) (date, type, context) ->
                    new JsonPrimitive(new Date(date.getTime()).toInstant().toString()))
            .create();

    private final Gson gson;
    /** It has no adapter for a type that contains one that {@link #gson} can only write. */
    private final Gson strict;

    /** Converts with this Gson, and with our adapters for the types that it lacks. */
    public GsonResults(Gson given) {
        GsonBuilder builder = given.newBuilder()
                .registerTypeAdapterFactory(new TimeAdapters())
                .registerTypeAdapterFactory(new SealedAdapters());
        if (given.fromJson("1", Object.class) instanceof Double) {
            builder.setObjectToNumberStrategy(GsonResults::readExactly);
        }
        gson = builder.create();
        strict = builder.registerTypeAdapterFactory(new RefuseAbstract()).create();
    }

    @Override
    public void checkReadable(Type type) {
        strict.getAdapter(TypeToken.get(type));
    }

    /** Only for an element does Gson choose between the adapters of the declared type and of the value's class. */
    @Override
    public JsonElement write(Object value, Type type) {
        if (value == null || type instanceof Class<?> plain && plain.isPrimitive()) {
            return gson.toJsonTree(value);
        }
        Type list = TypeToken.getParameterized(List.class, type).getType();
        return gson.toJsonTree(List.of(value), list).getAsJsonArray().get(0);
    }

    /** From a tree, Gson would cut a number down to its field's type, whereas from text it refuses that. */
    @Override
    public Object read(JsonElement json, Type type) {
        return gson.fromJson(json.toString(), type);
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

    private static final class RefuseAbstract implements TypeAdapterFactory {
        @Override
        public <T> TypeAdapter<T> create(Gson gson, TypeToken<T> type) {
            TypeAdapter<T> adapter = gson.getDelegateAdapter(this, type);
            if (SealedAdapters.lacksConstructor(type, adapter)) {
                throw new IllegalArgumentException(type.getRawType().getName() + " is abstract; make it sealed, name "
                        + "the exact class, or pass a gson with an adapter for it");
            }
            return adapter;
        }
    }
}
