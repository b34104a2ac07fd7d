package fencepost;

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonPrimitive;
import fencepost.json.CanonicalJson;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;
import java.util.function.Supplier;

/**
 * Stores the result of {@code once}, even if the lease has ended. If that fails, it marks the work as done without a
 * result and logs a warning, because the work has had its effect, and the next caller must not repeat it.
 */
final class ResultWriter {
    private static final String UNCONFIRMED = "the service has not confirmed that, so a later call may do it again";
    private static final String NOT_KEPT = "later calls fail with the code not-kept";
    /** How long a result that is already late waits for a service that is restarting. */
    private static final long LATE_LIMIT_MS = 5000;

    private final Endpoint endpoint;
    private final JsonObject identity;
    private final JsonObject begin;
    private final Watchdog watchdog;
    private final boolean wasLate;
    /** Null until the service has said that the lease is gone. */
    private LeaseLostException loss;
    /** What the store has for the key, if this result came late. */
    private JsonElement stored;

    ResultWriter(Endpoint endpoint, JsonObject identity, JsonObject begin, Watchdog watchdog) {
        this.endpoint = endpoint;
        this.identity = identity;
        this.begin = begin;
        this.watchdog = watchdog;
        this.wasLate = watchdog.remainingMs() == 0;
    }

    /**
     * Stores the result, or else that the work is done. Returns the result of a caller that has come first, or null.
     * Throws the loss only if a request with another payload has taken the key.
     */
    JsonElement store(Supplier<JsonElement> result) {
        try {
            JsonElement json = result.get();
            keep("result", json);
            return stored == null || CanonicalJson.of(stored).equals(CanonicalJson.of(json)) ? null : stored;
        } catch (Exception | Error error) { // a value that contains itself overflows the stack
            if (error == loss) {
                throw loss;
            }
            boolean isMarked = giveUpResult(error);
            if (stored == null) {
                warnOfLostResult(error, isMarked);
            }
            return stored;
        }
    }

    /** Like {@link #store}, for work that has returned after its caller's interrupt, and so gets no result. */
    JsonElement storeDoubt() {
        boolean isMarked = giveUpResult(null);
        Log.warn("the work of " + endpoint.name() + " has returned after its caller interrupted it, so it may be half "
                + "done; it counts as done without a result, " + (isMarked ? "so " + NOT_KEPT : "but " + UNCONFIRMED)
                + "; check its outcome, and if it always throws when it stops early, add .succeedAfterStop() to its "
                + "Options");
        return stored;
    }

    /** Returns null unless the lease was lost. */
    LeaseLostException loss() {
        return loss;
    }

    private void warnOfLostResult(Throwable cause, boolean isMarked) {
        boolean isFaultOfResult = !(cause instanceof FencepostException refusal) || refusal.code().equals("too-large");
        if (isMarked && isFaultOfResult) {
            ResultWarning.cannotStore(endpoint.name(), cause);
        } else {
            String consequence = isMarked ? "its result cannot be stored, so " + NOT_KEPT : UNCONFIRMED;
            Log.warn("the work of " + endpoint.name() + " is done, but " + consequence + ": " + cause);
        }
    }

    /** Tries to mark the work as done, and returns whether the service has confirmed it. {@code cause} can be null. */
    private boolean giveUpResult(Throwable cause) {
        // The service has already tried to record the work without its result, if that could help.
        if (cause instanceof UnavailableException outage && outage.isFromStore()) {
            return false;
        }
        try {
            keep("without_result", new JsonPrimitive(true));
        } catch (FencepostException error) {
            // After an outage, this proves no loss: the lease may have ended because our first request has arrived.
            if (error == loss && !(cause instanceof UnavailableException)) {
                throw error;
            }
            // With these codes, the service refuses a result but has marked the work as done.
            return error.code().equals("too-large") || error.code().equals("not-kept");
        }
        return true;
    }

    private void keep(String field, JsonElement value) {
        if (loss == null) {
            try {
                send("keep", identity.deepCopy(), field, value);
                return;
            } catch (FencepostException error) {
                if (!(error instanceof LeaseLostException) && !error.code().equals("repeated")) {
                    throw error;
                }
                loss = error instanceof LeaseLostException lost
                        ? lost
                        : new LeaseLostException("the lease of " + endpoint.name() + " had ended", error);
            }
        }

        JsonObject fields = new JsonObject();
        List.of("payload", "keep_for", "client").forEach(name -> fields.add(name, begin.get(name)));
        try {
            stored = send("keep-late", fields, field, value).get("result");
        } catch (FencepostException error) {
            // The key now belongs to another request.
            throw error.code().equals("other-payload") ? loss : error;
        }
    }

    /**
     * Repeats the request during an outage, for as long as the lease has left now. Later renewals don't extend that,
     * because a proxy that lets them pass but always cuts this request would make the loop endless.
     */
    private JsonObject send(String operation, JsonObject fields, String field, JsonElement value) {
        fields.add(field, value);
        AtomicBoolean hasWarned = new AtomicBoolean();
        Consumer<UnavailableException> warnOnce = error -> {
            if (error.isFromStore() && !hasWarned.getAndSet(true)) {
                Log.warn("still waiting for the store to keep the result of " + endpoint.name() + ": "
                        + error.getMessage());
            }
        };
        Endpoint.Attempt attempt = () -> endpoint.post(operation, fields, Transport.STORE_TIMEOUT_MS);
        long limitMs = wasLate || loss != null ? LATE_LIMIT_MS : watchdog.remainingMs();
        return endpoint.sendDespiteInterrupts(limitMs, warnOnce, attempt).body();
    }
}
