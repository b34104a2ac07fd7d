package fencepost.json;

import com.google.gson.Gson;
import com.google.gson.JsonIOException;
import com.google.gson.TypeAdapter;
import com.google.gson.TypeAdapterFactory;
import com.google.gson.reflect.TypeToken;
import com.google.gson.stream.JsonReader;
import com.google.gson.stream.JsonWriter;
import java.io.IOException;
import java.time.Duration;
import java.time.Instant;
import java.time.LocalDate;
import java.time.LocalDateTime;
import java.time.LocalTime;
import java.time.OffsetDateTime;
import java.time.ZonedDateTime;
import java.util.Map;
import java.util.function.Function;

/** Converts the usual classes of {@code java.time} to ISO 8601, unless the program's Gson has a way of its own. */
public final class TimeAdapters implements TypeAdapterFactory {
    private static final Map<Class<?>, Function<String, ?>> PARSERS = Map.of(
            Instant.class, Instant::parse,
            Duration.class, Duration::parse,
            LocalDate.class, LocalDate::parse,
            LocalTime.class, LocalTime::parse,
            LocalDateTime.class, LocalDateTime::parse,
            OffsetDateTime.class, OffsetDateTime::parse,
            ZonedDateTime.class, ZonedDateTime::parse);

    @Override
    public <T> TypeAdapter<T> create(Gson gson, TypeToken<T> type) {
        Function<String, ?> parse = PARSERS.get(type.getRawType());
        try {
            return parse == null ? null : gson.getDelegateAdapter(this, type);
        } catch (JsonIOException fieldsArePrivate) {
            return new TypeAdapter<T>() {
                @Override
                public void write(JsonWriter json, T time) throws IOException {
                    json.value(time.toString());
                }

                @Override
                @SuppressWarnings("unchecked") // each parser returns its key's class
                public T read(JsonReader json) throws IOException {
                    return (T) parse.apply(json.nextString());
                }
            }.nullSafe();
        }
    }
}
