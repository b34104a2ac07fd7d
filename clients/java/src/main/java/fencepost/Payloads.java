package fencepost;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.Gson;
import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonPrimitive;
import com.google.gson.stream.JsonWriter;
import fencepost.json.CanonicalJson;
import fencepost.json.SortedSets;
import fencepost.json.TimeAdapters;
import java.nio.ByteBuffer;
import java.nio.CharBuffer;
import java.nio.charset.CharsetEncoder;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.Optional;

// # Design
//
// A store keeps only the digest of a payload, and every later retry is compared with it. So for `once`, whatever 0.2.0
// wrote in the same way at each retry is still written that way: bytes as a list of numbers, and most sets in their own
// order. `transactionOnce` has no such past, and so uses the forms that all languages share.

/** Gives a payload a form that is the same for each retry, on every host. */
final class Payloads {
    /** No UTF-8 begins with this byte, so the number 1 and the string "1" are different payloads. */
    private static final byte NOT_TEXT = (byte) 0xff;
    /** The limit, as in Node, for a payload of {@code transactionOnce} that is neither a string nor bytes. */
    private static final int MAX_JSON_BYTES = 16 << 20;
    private static final String WRITTEN_AS_NULL = "Gson writes null for an anonymous or local class";

    private final Gson unsorted;
    private final Gson forService;
    private final Gson forTable;

    /** Null values are always written, as in the other languages. */
    Payloads(Gson gson) {
        unsorted = gson.newBuilder().serializeNulls().registerTypeAdapterFactory(new TimeAdapters()).create();
        forService = unsorted.newBuilder().registerTypeAdapterFactory(SortedSets.WHERE_ORDER_VARIES).create();
        forTable = unsorted.newBuilder().registerTypeAdapterFactory(SortedSets.ALL).create();
    }

    /** Returns the payload of {@code once}. */
    JsonElement toJson(Object payload) {
        if (payload instanceof byte[] bytes && write(forService, new byte[0]) instanceof JsonArray) {
            return bytesToJson(bytes);
        }
        refuseHuge(payload);
        return write(forService, payload);
    }

    /** Returns the first form that fits a request: a list of numbers, a string, or a digest. */
    private JsonElement bytesToJson(byte[] bytes) {
        if (bytes.length < Transport.MAX_BODY_BYTES) {
            Optional<JsonElement> whole = Optional.of(write(forService, bytes)).filter(Transport::fits)
                    .or(() -> asText(bytes).filter(Transport::fits));
            if (whole.isPresent()) {
                return whole.get();
            }
        }
        JsonObject digest = new JsonObject();
        digest.addProperty("sha256", HexFormat.of().formatHex(sha256(bytes)));
        return digest;
    }

    /** A tree of JSON takes many times the memory of its text, so this first measures the text, unsorted. */
    private void refuseHuge(Object payload) {
        // Gson escapes more than a request does, with up to six characters for one.
        LimitedText text = new LimitedText(6 * Transport.MAX_BODY_BYTES);
        try {
            unsorted.toJson(payload, payload.getClass(), new JsonWriter(text));
        } catch (RuntimeException | StackOverflowError error) { // `write` reports the other mistakes
            if (error instanceof FencepostException) {
                throw Transport.tooLarge(Transport.MAX_BODY_BYTES);
            }
        }
    }

    /** A string and its bytes are the same payload, but an earlier call of {@code once} may have sent the other. */
    Optional<JsonElement> otherForm(Object payload) {
        Optional<JsonElement> other =
                payload instanceof String text ? Optional.of(toJson(text.getBytes(UTF_8))) : asText(payload);
        return other.filter(Transport::fits);
    }

    private static Optional<JsonElement> asText(Object payload) {
        if (!(payload instanceof byte[] bytes)) {
            return Optional.empty();
        }
        String text = new String(bytes, UTF_8);
        return Arrays.equals(text.getBytes(UTF_8), bytes) ? Optional.of(new JsonPrimitive(text)) : Optional.empty();
    }

    /** Returns what the table of {@code transactionOnce} keeps of a payload, or null if there is none. */
    byte[] fingerprint(Object payload) {
        if (payload == null) {
            return null;
        } else if (payload instanceof byte[] bytes) {
            return sha256(bytes);
        }
        CanonicalJson json = new CanonicalJson(MAX_JSON_BYTES);
        try {
            forTable.toJson(payload, payload.getClass(), json);
        } catch (CanonicalJson.TooLarge error) {
            throw FencepostException.of("too-large", "the payload has more than 16 MiB of JSON, so the work has not "
                    + "run; replace each file or other large part with its hash").withHttpStatus();
        } catch (RuntimeException | StackOverflowError error) {
            throw notJson(error);
        }

        MessageDigest digest = newDigest();
        if (json.loneString() != null) {
            return finish(digest, json.loneString());
        } else if (json.text().equals("null")) {
            throw notJson(WRITTEN_AS_NULL);
        }
        digest.update(NOT_TEXT);
        return finish(digest, json.text());
    }

    static byte[] sha256(byte[] bytes) {
        return newDigest().digest(bytes);
    }

    private static MessageDigest newDigest() {
        try {
            return MessageDigest.getInstance("SHA-256");
        } catch (NoSuchAlgorithmException error) {
            throw new AssertionError("every JVM has SHA-256", error);
        }
    }

    /** Unlike {@code getBytes}, this makes no copy of the text, and doesn't write "?" for what it cannot encode. */
    private static byte[] finish(MessageDigest digest, String text) {
        CharsetEncoder encoder = UTF_8.newEncoder();
        CharBuffer rest = CharBuffer.wrap(text);
        ByteBuffer part = ByteBuffer.allocate(1024);
        while (rest.hasRemaining()) {
            if (encoder.encode(rest, part.clear(), true).isError()) {
                throw new InvalidRequestException("the payload has half a surrogate pair, which UTF-8 cannot hold, so "
                        + "the work has not run; remove that character");
            }
            digest.update(part.flip());
        }
        return digest.digest();
    }

    private static JsonElement write(Gson gson, Object payload) {
        JsonElement json;
        try {
            json = gson.toJsonTree(payload);
        } catch (RuntimeException | StackOverflowError error) {
            throw notJson(error);
        }
        if (json.isJsonNull()) {
            throw notJson(WRITTEN_AS_NULL);
        }
        return json;
    }

    private static InvalidRequestException notJson(Object reason) {
        return new InvalidRequestException("the payload cannot be written as JSON; pass plain data: " + reason);
    }
}
