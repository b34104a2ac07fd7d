package fencepost.json;

import com.google.gson.JsonElement;
import java.lang.reflect.Type;

/** Gson or Jackson. Its methods fail with unchecked exceptions. */
public interface JsonLibrary {
    /** Throws if it could not read some value of this type. */
    void checkReadable(Type type);

    /** Returns the JSON of a value whose declared type is {@code type}. */
    JsonElement write(Object value, Type type);

    /** Returns a new value of this type. */
    Object read(JsonElement json, Type type);
}
