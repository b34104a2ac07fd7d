package fencepost;

import com.google.gson.Gson;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import com.google.gson.JsonPrimitive;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;

/** Stores the result of {@code once}. The work has returned, so nothing here may leave the key to the next caller. */
record ResultWriter(Endpoint endpoint, JsonObject identity, Watchdog watchdog) {
    /** A service parses a result with this many levels but cannot store it, and so records the work as done. */
    private static final int UNSTORABLE_DEPTH = 126;
    private static final String UNCONFIRMED = "the service has not confirmed that, so a later call may do it again";

    /** Stores the value, or else that the work is done. Returns what the worker gets. Throws only after a loss. */
    <T> T store(T value, Class<T> type, Gson gson) {
        JsonElement json = null;
        try {
            json = gson.toJsonTree(value);
            keep("result", json);
        } catch (Exception | Error error) { // a value that contains itself overflows the stack
            if (error instanceof FencepostException refusal && isLoss(refusal)) {
                throw refusal;
            }
            String consequence = giveUpResult(error);
            Log.warn("the work of " + endpoint.name() + " is done, but " + consequence + ": " + error);
        }

        try {
            return json == null ? value : gson.fromJson(json, type);
        } catch (Exception | Error error) {
            Log.warn("the work of " + endpoint.name() + " is done, and this call returns its result unchanged, "
                    + "since Gson cannot read it back: " + error);
            return value;
        }
    }

    /** Returns what later calls will find. */
    private String giveUpResult(Throwable cause) {
        // The service has already tried to record the work without its result, if that could help.
        if (cause instanceof UnavailableException outage && outage.isFromStore()) {
            return UNCONFIRMED;
        }
        try {
            markDone();
        } catch (FencepostException error) {
            // After an outage, the lease has outlasted the work, and a stored result can be our own.
            if (isLoss(error) && !(cause instanceof UnavailableException)) {
                throw error;
            }
            boolean isMarked = error.code().equals("too-large") || error.code().equals("not-kept");
            if (!isMarked) {
                return UNCONFIRMED;
            }
        }
        return "its result cannot be stored, so later calls fail with the code not-kept";
    }

    private void markDone() {
        try {
            keep("without_result", new JsonPrimitive(true));
        } catch (InvalidRequestException unknownField) {
            // The service is older than 0.1.6. A long result would have the same effect, but a proxy may refuse it.
            keep("result", JsonParser.parseString("[".repeat(UNSTORABLE_DEPTH) + "]".repeat(UNSTORABLE_DEPTH)));
        }
    }

    /** Repeats the request for the time that the lease has now. Renewals add none: a proxy may cut only this one. */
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
        Endpoint.Attempt attempt = () -> endpoint.post("keep", fields, Transport.STORE_RETRY_MS + Transport.TIMEOUT_MS);
        endpoint.sendDespiteInterrupts(watchdog.remainingMs(), warnOnce, attempt);
    }

    private static boolean isLoss(FencepostException error) {
        return error instanceof LeaseLostException || error.code().equals("repeated");
    }
}
