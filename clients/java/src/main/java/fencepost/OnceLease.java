package fencepost;

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import java.util.function.Function;
import java.util.function.Supplier;

// # Design
//
// Work that returns after an interrupt may be half done, and nothing shows whether it has seen that interrupt. So a
// lease that merely runs out interrupts nothing, as in Python, and its work can finish and keep its result. Rejected:
// interrupting after a stall too, which would race with the return of finished work, and have it repeated.
//
// An interrupt from the caller, as after a timeout, is no stop of ours, and a socket ignores it. So such work has
// probably had its effect, and must not run again. It may still be half done, so no retry gets its result.

/** The lease under which {@code once} does its work. */
final class OnceLease extends Lease {
    private final Endpoint endpoint;
    /** The fields of {@code begin}. */
    private final JsonObject request;
    private final long skippedAtStartMs;
    private final long stopsAtStart = Stops.ofThisThread();

    /** What has happened to work before it returned. */
    enum Ending {
        UNDISTURBED,
        /** The client has told it to stop, because of this lease or of an enclosing lock or job. */
        STOPPED,
        /** Somebody else has interrupted its thread. */
        INTERRUPTED
    }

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

    /** Call it when the work has returned. It ends the reports of a loss. */
    Ending endStops() {
        watchdog().mute(); // a renewal that arrives after the result finds the key free
        held().interrupt().withdraw();
        if (hasReportedLoss || held().interrupt().isSent()) {
            return Ending.STOPPED;
        } else if (!Thread.currentThread().isInterrupted()) {
            return Ending.UNDISTURBED;
        }
        return Stops.ofThisThread() == stopsAtStart ? Ending.INTERRUPTED : Ending.STOPPED;
    }

    /**
     * Stores the result, which frees the key. If nothing is recorded, the key stays for its TTL. Returns the result of
     * another caller that has come first, or null.
     */
    JsonElement keep(Supplier<JsonElement> result) {
        return finish(writer -> writer.store(result));
    }

    /** Like {@link #keep}, but it only marks interrupted work as done, and logs that. */
    JsonElement keepInDoubt() {
        return finish(ResultWriter::storeDoubt);
    }

    private JsonElement finish(Function<ResultWriter, JsonElement> write) {
        watchdog().mute();
        ResultWriter writer = new ResultWriter(endpoint, identity, request, watchdog());
        try {
            return write.apply(writer);
        } catch (FencepostException error) {
            throw error.withHttpStatus();
        } finally {
            endWithoutRelease(writer.loss());
        }
    }
}
