package fencepost;

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonPrimitive;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;

/**
 * Stores the result of {@code once}. If that fails, it marks the work as done without a result and logs a warning,
 * because the work has had its effect, and the next caller must not repeat it.
 */
record ResultWriter(Endpoint endpoint, JsonObject identity, Watchdog watchdog) {
    private static final String UNCONFIRMED = "the service has not confirmed that, so a later call may do it again";

    /** Stores the value, or else that the work is done. Returns what the worker gets. Throws only after a loss. */
    <T> T store(T value, Class<T> type, JsonCodec codec) {
        T result = value;
        try {
            JsonElement json = codec.write(value);
            T copy = readBack(json, value, type, codec);
            codec.checkSame(value, copy);
            result = copy;
            keep("result", json);
        } catch (Exception | Error error) { // a value that contains itself overflows the stack
            if (error instanceof FencepostException refusal && isLoss(refusal)) {
                throw refusal;
            }
            String consequence = giveUpResult(error);
            Log.warn("the work of " + endpoint.name() + " is done, but " + consequence + ": " + error);
        }
        return result;
    }

    /** A failure here doesn't prevent storing the result, since an adapter may succeed for a later caller. */
    private <T> T readBack(JsonElement json, T value, Class<T> type, JsonCodec codec) {
        try {
            return codec.read(json, type);
        } catch (Exception | Error error) {
            Log.warn("the work of " + endpoint.name() + " is done, and this call returns its result unchanged, "
                    + "since Gson cannot read it back: " + error);
            return value;
        }
    }

    /** Tries to mark the work as done, and returns the part of the warning that says what later calls will find. */
    private String giveUpResult(Throwable cause) {
        // The service has already tried to record the work without its result, if that could help.
        if (cause instanceof UnavailableException outage && outage.isFromStore()) {
            return UNCONFIRMED;
        }
        try {
            keep("without_result", new JsonPrimitive(true));
        } catch (FencepostException error) {
            // If the first request failed in an outage, this proves no loss: the lease may have ended after the work,
            // and the stored result may be our own.
            if (isLoss(error) && !(cause instanceof UnavailableException)) {
                throw error;
            }
            // With these codes, the service refuses a result but has marked the work as done.
            boolean isMarked = error.code().equals("too-large") || error.code().equals("not-kept");
            if (!isMarked) {
                return UNCONFIRMED;
            }
        }
        return "its result cannot be stored, so later calls fail with the code not-kept";
    }

    /**
     * Repeats the request during an outage, for as long as the lease has left now. Later renewals don't extend that,
     * because a proxy that lets them pass but always cuts this request would make the loop endless.
     */
    private void keep(String field, JsonElement value) {
        JsonObject fields = identity.deepCopy();
        fields.add(field, value);
        AtomicBoolean hasWarned = new AtomicBoolean();
        Consumer<UnavailableException> warnOnce = error -> {
            if (error.isFromStore() && !hasWarned.getAndSet(true)) {
                Log.warn("still waiting for the store to keep the result of " + endpoint.name() + ": "
                        + error.getMessage());
            }
        };
        Endpoint.Attempt attempt = () -> endpoint.post("keep", fields, Transport.STORE_TIMEOUT_MS);
        endpoint.sendDespiteInterrupts(watchdog.remainingMs(), warnOnce, attempt);
    }

    private static boolean isLoss(FencepostException error) {
        return error instanceof LeaseLostException || error.code().equals("repeated");
    }
}
