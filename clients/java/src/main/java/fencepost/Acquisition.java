package fencepost;

import com.google.gson.JsonObject;
import fencepost.Service.Response;
import fencepost.Transport.Reply;
import fencepost.Transport.Request;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Function;
import java.util.function.LongSupplier;

/**
 * Waits for a lease, by a request that the service keeps open until it can grant one. After a failure, {@link Retry}
 * decides whether to send another. Each request has an id by which an interrupt or the client's {@code close}
 * cancels it, because just closing its connection could lose a grant that is on its way.
 *
 * @param extraTimeMs how much longer than the wait timeout and {@link Transport#TIMEOUT_MS} the reply may take
 * @param leaseOf makes the lease of a reply, or returns null if the reply grants nothing
 */
record Acquisition<L extends Lease>(
        Endpoint endpoint, String operation, JsonObject fields, long extraTimeMs, Function<Reply, L> leaseOf) {

    /** The longest wait of one request, and so the longest time that a dead connection goes unnoticed. */
    private static final long MAX_WAIT_MS = 600_000;
    /** The shortest wait of a repeated request. With none, the service would give its store all the time it needs. */
    private static final long MIN_WAIT_MS = 250;
    /** A request that fails after this time was in the queue, and a proxy may have cut it for being idle. */
    private static final long WAITED_MS = 1000;
    /** After an interrupt, the client awaits the reply for this long, to release a grant. */
    private static final long CANCEL_TIMEOUT_MS = 5000;

    /** {@code lease} is already being renewed, or is null if the reply grants nothing. */
    record Result<L>(Reply reply, L lease) {}

    /** Repeats the request for as long as {@link Retry#decide} says. */
    Result<L> await(Options options) throws InterruptedException {
        Transport transport = endpoint.transport;
        boolean hasTimeout = options.waitMs() != Long.MAX_VALUE;
        LongSupplier elapsedMs = endpoint.state.clock.stopwatch();
        LongSupplier remainingMs = () -> Math.max(0, options.waitMs() - elapsedMs.getAsLong());
        long leastMs = Math.min(options.waitMs(), MIN_WAIT_MS);
        boolean wasQueued = false;
        int failures = 0;
        int pauses = 0;

        for (long leftMs = options.waitMs(); ; leftMs = Math.max(remainingMs.getAsLong(), leastMs)) {
            LongSupplier roundMs = endpoint.state.clock.stopwatch();
            try {
                return attempt(Math.min(leftMs, MAX_WAIT_MS), options);
            } catch (FencepostException error) {
                boolean hasWaited = roundMs.getAsLong() >= WAITED_MS;
                boolean hadLongestWait = leftMs >= MAX_WAIT_MS && options.mayQueue();
                var failure = new Retry.Failure(error.code(), hasWaited, hadLongestWait, isLateGrant(error));
                wasQueued |= hasWaited && transport.hasConnected;
                failures++;

                boolean hasTimeLeft = remainingMs.getAsLong() > 0;
                boolean triesOnce = options.waitMs() == 0 && !options.isInOvertime();
                boolean isCandidate = operation.equals("campaign");
                boolean hasUntriedService = failures < transport.servicesToTry(error);
                boolean hasConnected = transport.hasConnected;
                boolean hasFoundService = transport.hasReplied || wasQueued;
                Retry retry = Retry.decide(failure, new Retry.Wait(hasTimeout, hasTimeLeft, triesOnce, isCandidate,
                        hasUntriedService, hasConnected, hasFoundService));
                if (retry == Retry.GIVE_UP) {
                    throw error;
                }
                // Only a call without a wait timeout logs an outage, since the others report it by their exception.
                boolean hasWaitedForStore = retry == Retry.REJOIN && error.code().equals("unavailable");
                if (!hasTimeout && (hasWaitedForStore || retry == Retry.PAUSE && pauses == 0)) {
                    Log.warn("the wait for " + endpoint.name() + " goes on: " + error.getMessage());
                }
                if (retry == Retry.REJOIN) {
                    failures = 0;
                    pauses = 0;
                } else if (retry == Retry.PAUSE) {
                    Thread.sleep(Math.min(Endpoint.backoffMs(pauses++), remainingMs.getAsLong()));
                }
            }
        }
    }

    /** Whether the lease had ended when its grant arrived. */
    static boolean isLateGrant(FencepostException error) {
        return error instanceof UnavailableException && error.getCause() instanceof LeaseLostException;
    }

    private Result<L> attempt(long waitMs, Options options) throws InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
        Service service = endpoint.service();
        long timeoutMs = waitMs + extraTimeMs + Transport.TIMEOUT_MS;
        Request request = endpoint.requestToBegin(operation, fields, timeoutMs, service.newRequestId());
        Activities activities = endpoint.state.activities;
        Runnable cancelWait = () -> Uninterruptibly.call(() -> {
            service.cancel(request.id());
            return null;
        });
        activities.waits.add(cancelWait);
        try {
            activities.checkOpen();
            // A restart of the service uses up a part of the wait, so only now does the request get that field.
            long startMs = endpoint.transport.awaitStart(service, timeoutMs);
            fields.addProperty("wait", Math.max(waitMs - startMs, Math.min(waitMs, MIN_WAIT_MS)) + "ms");
            Reply reply = endpoint.send(request);
            L lease = leaseOf.apply(reply);
            if (lease != null) {
                lease.start(options);
            }
            return new Result<>(reply, lease);
        } catch (Service.Abandoned abandoned) {
            Background.submitCancellation(() -> cancel(service, request, abandoned.response));
            throw new InterruptedException();
        } catch (FencepostException error) {
            activities.checkOpen(); // if `close` has cancelled the request, report that instead
            throw error;
        } finally {
            activities.waits.remove(cancelWait);
        }
    }

    /** Ends the wait, and releases a late grant. If the request has failed, this throws, and nobody needs to know. */
    private Void cancel(Service service, Request request, Future<Response> pending)
            throws InterruptedException, ExecutionException {
        Background.schedule(CANCEL_TIMEOUT_MS, () -> pending.cancel(true));
        // The cancellation can overtake its request, and a load balancer can send it to another service.
        for (long pauseMs = 10; !isDoneWithin(pending, pauseMs); pauseMs = Math.min(2 * pauseMs, Watchdog.RETRY_MS)) {
            service.cancel(request.id());
        }
        L late = leaseOf.apply(endpoint.transport.read(service, request, pending.get()));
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
