package fencepost;

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import java.io.Serializable;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;

/**
 * Who holds a lock, for your logs and error pages.
 *
 * @param client its {@linkplain Fencepost.Builder#client client label}, or else its host and process id
 * @param labels all its labels, with {@code ***} in place of passwords
 * @param since when it got the lock, or null if the store doesn't know
 */
public record Holder(String client, Map<String, String> labels, Instant since) implements Serializable {
    static List<Holder> parseAll(JsonObject lock) {
        return lock.getAsJsonArray("holders").asList().stream().map(party -> parse(party.getAsJsonObject())).toList();
    }

    static Holder parse(JsonObject party) {
        JsonObject shown = party.getAsJsonObject(party.has("masked_labels") ? "masked_labels" : "labels");
        Map<String, String> labels = shown == null ? Map.of() : shown.entrySet().stream()
                .collect(Collectors.toUnmodifiableMap(Map.Entry::getKey, label -> label.getValue().getAsString()));
        String process = party.get("host").getAsString() + " pid " + party.get("pid");
        JsonElement millis = party.get("since_unix_ms");
        Instant since = millis == null ? null : Instant.ofEpochMilli(millis.getAsLong());
        return new Holder(labels.getOrDefault("client", process), labels, since);
    }
}
