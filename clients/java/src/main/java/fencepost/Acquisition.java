package fencepost;

import com.google.gson.JsonObject;
import fencepost.Transport.Reply;
import java.util.UUID;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Function;

/**
 * The wait for a lease.
 *
 * @param delayMs how much longer than its wait timeout the service may take, beyond the usual
 * @param leaseOf makes the lease of a reply, or returns null if the reply grants nothing
 */
record Acquisition<L extends Lease>(
        Endpoint endpoint, String operation, JsonObject fields, long delayMs, Function<Reply, L> leaseOf) {

    /** The longest wait of one request, and so the longest time that a dead connection goes unnoticed. */
    private static final long MAX_WAIT_MS = 600_000;
    /** A request that fails after this time was waiting, and a proxy may have cut it for that. */
    private static final long WAITED_MS = 1000;
    /** After an interrupt, the client awaits the reply for this long, to release a grant. */
    private static final long CANCEL_TIMEOUT_MS = 5000;

    /** The lease is started, or null. */
    record Result<L>(Reply reply, L lease) {}

    /**
     * Repeats the request through cut connections and restarts of the service, for as long as the call may wait.
     * Without a wait timeout, it also outlasts a full service and an outage of the store.
     */
    Result<L> await(Options options) throws InterruptedException {
        Log.warnOfPassword("name", endpoint.name());
        int services = endpoint.transport.urls.size();
        Stopwatch began = new Stopwatch();
        boolean wasQueued = false;
        int failures = 0;
        for (long leftMs = options.waitMs(); ; leftMs = Math.max(0, options.waitMs() - began.elapsedMs())) {
            long roundMs = Math.min(leftMs, MAX_WAIT_MS);
            Stopwatch round = new Stopwatch();
            try {
                return attempt(roundMs, options);
            } catch (BusyException error) {
                if (roundMs < MAX_WAIT_MS || round.elapsedMs() < WAITED_MS || began.elapsedMs() >= options.waitMs()) {
                    throw error;
                }
            } catch (UnavailableException error) {
                // A grant that came too late would come too late again.
                if (isLateGrant(error)) {
                    throw error;
                }
                boolean hasWaited = round.elapsedMs() >= WAITED_MS;
                long restMs = options.waitMs() - began.elapsedMs();
                wasQueued |= hasWaited && endpoint.transport.hasConnected;
                failures = hasWaited && restMs > 0 ? 0 : failures + 1;
                int pauses = failures - services;
                if (pauses < 0) {
                    continue;
                }

                if (!(outlastsOutages(options) || restMs > 0 && mayBeRestart(error, wasQueued))) {
                    throw error;
                }
                // A call with a wait timeout reports a lasting outage by its exception.
                if (pauses == 0 && options.waitMs() == Long.MAX_VALUE) {
                    Log.warn("the wait for " + endpoint.name() + " goes on: " + error.getMessage());
                }
                Thread.sleep(Math.min(Endpoint.backoffMs(pauses), restMs));
            }
        }
    }

    /** Whether the lease had ended when its grant arrived. */
    static boolean isLateGrant(UnavailableException error) {
        return error.getCause() instanceof LeaseLostException;
    }

    /** A standby may start while the service is down. Other callers learn at once that their URL is wrong. */
    private boolean outlastsOutages(Options options) {
        return options.waitMs() == Long.MAX_VALUE && (endpoint.transport.hasConnected || operation.equals("campaign"));
    }

    private boolean mayBeRestart(UnavailableException error, boolean wasQueued) {
        boolean isGone = error.code().equals("stopping") || error.code().equals("unreachable");
        return isGone && (endpoint.transport.hasReplied || wasQueued);
    }

    private Result<L> attempt(long waitMs, Options options) throws InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
        fields.addProperty("wait", waitMs + "ms");
        String url = endpoint.url();
        String id = UUID.randomUUID().toString();
        // An interrupt of the sending thread closes the connection, and would lose a grant that is on its way.
        Future<Reply> pending =
                Background.submit(() -> endpoint.post(operation, fields, waitMs + delayMs + Transport.TIMEOUT_MS, id));
        Reply reply;
        try {
            reply = pending.get();
        } catch (InterruptedException interrupted) {
            Background.submitCancellation(() -> cancel(url, id, pending));
            throw interrupted;
        } catch (ExecutionException failed) {
            if (failed.getCause() instanceof Error error) {
                throw error;
            }
            RuntimeException error = (RuntimeException) failed.getCause(); // only `cancel` interrupts the request
            error.fillInStackTrace(); // the caller's stack says more than that of the sending thread
            throw error;
        }
        L lease = leaseOf.apply(reply);
        if (lease != null) {
            lease.start(options.lossCallback());
        }
        return new Result<>(reply, lease);
    }

    /** Ends the wait, and releases a late grant. If the request has failed, this throws, and nobody needs to know. */
    private Void cancel(String url, String id, Future<Reply> pending) throws InterruptedException, ExecutionException {
        JsonObject request = new JsonObject();
        request.addProperty("request", id);
        Background.schedule(CANCEL_TIMEOUT_MS, () -> pending.cancel(true));
        // The cancellation can overtake its request, and a load balancer can send it to another service.
        for (long pauseMs = 10; !isDoneWithin(pending, pauseMs); pauseMs = Math.min(2 * pauseMs, Watchdog.RETRY_MS)) {
            try {
                endpoint.transport.send(url, new Transport.Request("cancel", request, WAITED_MS, null));
            } catch (FencepostException notThere) {
                continue;
            }
        }
        L late = leaseOf.apply(pending.get());
        if (late != null) {
            late.close();
        }
        return null;
    }

    private static boolean isDoneWithin(Future<?> future, long timeMs) throws InterruptedException, ExecutionException {
        try {
            future.get(timeMs, TimeUnit.MILLISECONDS);
            return true;
        } catch (TimeoutException notYet) {
            return false;
        }
    }
}
