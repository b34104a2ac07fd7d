package fencepost;

import com.google.gson.JsonObject;
import fencepost.Transport.Request;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.stream.Stream;

/**
 * Lets a test move the time of a {@code memory:} store and end its leases, which affects all clients of that store. You
 * get it from {@link Fencepost#testing}.
 *
 * <p>A loss has its usual effects, so if the calling thread holds a lease that it ends, it returns interrupted. Closing
 * that lease clears the interrupt. A call waits up to 5 s for the callbacks of {@link Options#onLoss}.
 */
public final class Testing {
    /** A test may keep a run from ending on purpose, or block in a callback, so we wait only this long. */
    private static final long MAX_RUN_MS = 5000;
    private static final long POLL_MS = 2;

    private final Transport transport;
    private final StoreClock clock;

    Testing(ClientState state) {
        state.activities.checkOpen();
        if (!state.isInMemory) {
            throw FencepostException.of("unsupported", "testing needs a store in memory, since other programs may "
                    + "rely on this one; call Fencepost.open(\"memory:tests\")");
        }
        this.transport = state.transport;
        this.clock = state.clock;
    }

    /**
     * Moves the store's clock forward as if the JVM had been paused, so that leases, waits and results of
     * {@link Fencepost#once} expire. When it returns, holders know of their losses, and each job has run the latest of
     * the ticks that have passed. It waits up to 5 s for such a run.
     *
     * @throws InvalidRequestException if the time is negative
     */
    public void advance(Duration time) {
        long timeMs = time.toMillis();
        if (time.isNegative()) {
            throw new InvalidRequestException("a store's time cannot go back; pass a duration of zero or more");
        }
        runDespiteLosses(() -> {
            awaitSleepOfJobs();
            List<Lease> leases = leases();
            clock.skippedMs.addAndGet(timeMs);
            try {
                send("advance", "by", timeMs + "ms");
            } catch (FencepostException error) {
                clock.skippedMs.addAndGet(-timeMs);
                throw error;
            }

            tellHolders(leases);
            clock.timers.forEach(timer -> timer.skip(timeMs));
            awaitSleepOfJobs();
            return null;
        });
    }

    /**
     * Takes a lock, or the lead of an election, away from its holders. They know of the loss when this call returns.
     *
     * @throws InvalidRequestException if nobody holds it
     */
    public void endLease(String name) {
        runDespiteLosses(() -> {
            List<Lease> leases = leases();
            send("end-lease", "name", name);
            tellHolders(leases);
            return null;
        });
    }

    /** Runs the steps on another thread, because a loss can interrupt this one. */
    private void runDespiteLosses(Callable<?> steps) {
        Future<?> done = Background.submitForCaller(steps);
        Throwable error = Uninterruptibly.call(() -> {
            try {
                done.get();
                return null;
            } catch (ExecutionException failed) {
                return failed.getCause();
            }
        });
        if (error instanceof FencepostException known) {
            throw FencepostException.of(known.code(), known.getMessage()); // with the caller's stack
        } else if (error != null) {
            throw new IllegalStateException(error);
        }
    }

    /** The caller lists the leases beforehand, since one leaves the list before its loss is reported. */
    private void tellHolders(List<Lease> before) throws InterruptedException {
        Stream.concat(before.stream(), leases().stream()).distinct().forEach(Lease::renewNow);
        while (clock.lossReports.stream().anyMatch(began -> began.elapsedMs() < MAX_RUN_MS)) {
            Thread.sleep(POLL_MS);
        }
    }

    private List<Lease> leases() {
        return clock.clients.stream().flatMap(client -> client.leases.stream()).toList();
    }

    private void send(String operation, String field, String value) throws InterruptedException {
        JsonObject fields = new JsonObject();
        fields.addProperty(field, value);
        Request request = new Request("private/" + operation, null, fields, Transport.TIMEOUT_MS, null);
        transport.send(transport.services.get(0), request);
    }

    private void awaitSleepOfJobs() throws InterruptedException {
        Stopwatch began = new Stopwatch();
        while (began.elapsedMs() < MAX_RUN_MS
                && clock.timers.stream().anyMatch(timer -> timer.hasWokenWithin(MAX_RUN_MS))) {
            Thread.sleep(POLL_MS);
        }
    }
}
