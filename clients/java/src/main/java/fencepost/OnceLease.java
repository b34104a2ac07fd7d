package fencepost;

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import java.util.function.Supplier;

// # Design
//
// Work that returns after an interrupt may be half done, and nothing shows whether it has seen that interrupt. So a
// lease that merely runs out interrupts nothing, as in Python, and its work can finish and keep its result. Rejected:
// interrupting after a stall too, which would race with the return of finished work, and have it repeated.

/** The lease under which {@code once} does its work. */
final class OnceLease extends Lease {
    private final Endpoint endpoint;
    /** The fields of {@code begin}. */
    private final JsonObject request;
    private final long skippedAtStartMs;

    OnceLease(Endpoint endpoint, Grant grant, JsonObject request) {
        super(endpoint, grant, "leave", new JsonObject());
        this.endpoint = endpoint;
        this.request = request;
        this.skippedAtStartMs = endpoint.state.clock.skippedMs.get();
    }

    @Override
    boolean interruptsAtLoss() {
        boolean hasTestMovedClock = endpoint.state.clock.skippedMs.get() != skippedAtStartMs;
        return !watchdog().hasRunOut() && !hasTestMovedClock;
    }

    /** Call it when the work has returned. Ends the reports of a loss, and returns whether it was told to stop. */
    boolean endStops() {
        watchdog().mute(); // a renewal that arrives after the result finds the key free
        held().interrupt().withdraw();
        return hasReportedLoss || held().interrupt().isSent() || Thread.currentThread().isInterrupted();
    }

    /**
     * Stores the result, which frees the key. If nothing is recorded, the key stays for its TTL. Returns the result of
     * another caller that has come first, or null.
     */
    JsonElement keep(Supplier<JsonElement> result) {
        watchdog().mute();
        ResultWriter writer = new ResultWriter(endpoint, identity, request, watchdog());
        try {
            return writer.store(result);
        } catch (FencepostException error) {
            throw error.withHttpStatus();
        } finally {
            endWithoutRelease(writer.loss());
        }
    }
}
