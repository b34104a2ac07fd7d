package fencepost;

import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonPrimitive;
import com.google.gson.stream.JsonWriter;
import java.io.IOException;
import java.io.Writer;
import java.util.Map;

/** Collects JSON, and refuses it as soon as it is too long for a request, so that no huge value is copied whole. */
final class LimitedText extends Writer {
    private final StringBuilder text = new StringBuilder(128);
    private final int limit;

    LimitedText(int limit) {
        this.limit = limit;
    }

    /** Returns the same text as {@code json.toString()}, but throws if it has more than {@code limit} characters. */
    static String of(JsonElement json, int limit) {
        LimitedText text = new LimitedText(limit);
        JsonWriter out = new JsonWriter(text);
        try {
            write(json, out);
        } catch (IOException error) {
            throw new AssertionError("the text is in memory", error);
        }
        return text.toString();
    }

    /** Does the work of {@code Gson.toJson}, because creating a {@code Gson} would delay the first lock. */
    private static void write(JsonElement json, JsonWriter out) throws IOException {
        if (json instanceof JsonObject members) {
            out.beginObject();
            for (Map.Entry<String, JsonElement> member : members.entrySet()) {
                write(member.getValue(), out.name(member.getKey()));
            }
            out.endObject();
        } else if (json instanceof JsonArray items) {
            out.beginArray();
            for (JsonElement item : items) {
                write(item, out);
            }
            out.endArray();
        } else if (json instanceof JsonPrimitive value && value.isString()) {
            out.value(value.getAsString());
        } else {
            out.jsonValue(json.toString());
        }
    }

    @Override
    public void write(int letter) {
        checkRoom(1);
        text.append((char) letter);
    }

    @Override
    public void write(char[] letters, int start, int count) {
        checkRoom(count);
        text.append(letters, start, count);
    }

    @Override
    public void write(String letters, int start, int count) {
        checkRoom(count);
        text.append(letters, start, start + count);
    }

    @Override
    public void flush() {}

    @Override
    public void close() {}

    @Override
    public String toString() {
        return text.toString();
    }

    private void checkRoom(int count) {
        if (count > limit - text.length()) {
            throw Transport.tooLarge(limit);
        }
    }
}
