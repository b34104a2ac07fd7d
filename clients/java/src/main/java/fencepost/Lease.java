package fencepost;

import com.google.gson.Gson;
import com.google.gson.JsonObject;
import java.util.List;
import java.util.OptionalLong;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.function.Predicate;

/**
 * A held lock. The client renews it until it is closed or lost. A loss interrupts the thread that took the lock,
 * unless {@link Options#onLoss} names a callback. Thread-safe.
 */
public class Lease implements AutoCloseable {
    /** A release only saves others the wait for the TTL, so it does not hold the caller up for long. */
    private static final long RELEASE_TIMEOUT_MS = 5000;

    /** Completes when the thread that took the lock no longer holds it: at the end, or when a future takes over. */
    final CompletableFuture<Void> leftThread = new CompletableFuture<>();

    private final Endpoint endpoint;
    private final Grant grant;
    private final String releaseOperation;
    private final JsonObject identity;
    private final Watchdog watchdog;
    private final AtomicBoolean released = new AtomicBoolean();
    private volatile Thread interruptedByLoss;
    /** What a loss triggers if there is no callback. */
    private volatile Runnable stopWork;
    private volatile boolean hasCallback;

    /** Requests about the lease have {@code fields} beside the owner token. */
    Lease(Endpoint endpoint, Grant grant, String releaseOperation, JsonObject fields) {
        this.endpoint = endpoint;
        this.grant = grant;
        this.releaseOperation = releaseOperation;
        this.identity = fields;
        this.identity.addProperty("owner", grant.owner());
        this.watchdog = new Watchdog(endpoint, identity, grant);
    }

    /** Returns the name of the lock. */
    public String name() {
        return endpoint.name();
    }

    /**
     * Returns the fencing token. Send it with every write.
     *
     * @throws FencepostException if the store issued none, so that no write goes unfenced
     */
    public long fence() {
        return grant.fence().orElseThrow(() -> FencepostException.of(
                "unsupported", "the store issued no fence for " + name() + "; on Redis, add ?fence=clock to its URL"));
    }

    /** Returns the fencing token, if the store issued one. */
    public OptionalLong issuedFence() {
        return grant.fence();
    }

    /** Returns the numbers of a semaphore's permits, from 0. */
    public List<Integer> slots() {
        return grant.slots();
    }

    /**
     * Checks that the lock is held. It reads the clock, and sends no request.
     *
     * @throws LeaseLostException if the lease is lost or closed
     */
    public void check() {
        throwIfPresent(watchdog.poll());
        if (released.get()) {
            throw new LeaseLostException("the lease of " + name() + " was released", null);
        }
    }

    /**
     * Releases the lock, and clears an interrupt that a loss has caused. If the service stays unreachable for 5 s, it
     * logs a warning and the lock expires. Further calls do nothing.
     *
     * @throws LeaseLostException if the lease was lost before
     */
    @Override
    public void close() {
        throwIfPresent(end());
    }

    void start(Consumer<LeaseLostException> callback) throws InterruptedException {
        Thread holder = Thread.currentThread();
        stopWork = () -> {
            interruptedByLoss = holder;
            holder.interrupt();
        };
        hasCallback = callback != null;
        try {
            watchdog.start(loss -> {
                leftThread.complete(null);
                if (callback != null) {
                    Background.execute(() -> callback.accept(loss));
                } else {
                    stopWork.run();
                }
            });
        } catch (FencepostException | InterruptedException error) {
            end();
            if (error instanceof LeaseLostException) {
                String message = "the grant of " + name() + " arrived too late; try again, or use a longer TTL";
                throw new UnavailableException("unavailable", message, error);
            }
            throw error;
        }
    }

    /**
     * Runs the work, and releases the lock only when it has ended, or when a future that it returns is done. A loss
     * takes precedence over the work's outcome.
     */
    <T, E extends Exception> T run(Work<T, E> work) throws E, InterruptedException {
        T result;
        try {
            result = work.run(this);
        } catch (Exception error) {
            LeaseLostException loss = end();
            if (loss != null) {
                throw new LeaseLostException(loss.getMessage(), error);
            }
            throw error;
        } catch (Throwable error) { // Kotlin and Scala also throw what is neither an Exception nor an Error
            end();
            throw error;
        }
        if (result instanceof Future || result instanceof CompletionStage) {
            return Futures.holdUntilDone(this, result);
        }
        close();
        return result;
    }

    /** From now on, a loss calls {@code stop} instead of interrupting the thread that took the lock. */
    void stopWorkBy(Runnable stop) {
        leftThread.complete(null);
        synchronized (watchdog) {
            boolean isLost = watchdog.poll() != null;
            stopWork = () -> Background.execute(stop);
            clearInterruptOfLoss();
            if (isLost && !hasCallback) {
                stopWork.run();
            }
        }
    }

    /** Stores the result of {@code once}, which frees its key. If nothing is recorded, the key stays for its TTL. */
    <T> T keep(T value, Class<T> type, Gson gson) {
        watchdog.mute(); // a renewal that arrives after the result finds the key free
        clearInterruptOfLoss();
        try {
            return new ResultWriter(endpoint, identity, watchdog).store(value, type, gson);
        } finally {
            released.set(true);
            watchdog.stop();
        }
    }

    /** Tells the service that the lease has ended. A scheduled run adds its outcome. */
    void release(boolean isLost) {
        // A lock that outlives a restart of the service would use up the time of its waiters.
        sendRelease(new JsonObject(), error -> !isLost && error.code().equals("unreachable"));
    }

    /** Releases the lock, and returns the loss or null. */
    LeaseLostException end() {
        if (released.getAndSet(true)) {
            return null;
        }
        leftThread.complete(null);
        watchdog.stop();
        clearInterruptOfLoss();
        LeaseLostException loss = watchdog.poll();
        try {
            release(loss != null);
        } catch (LeaseLostException error) {
            return loss != null ? loss : error;
        } catch (FencepostException error) {
            if (loss == null) {
                Log.warn(name() + " may stay locked until its TTL is over: " + error.getMessage());
            }
        }
        return loss;
    }

    /** Adds the lease's identity to {@code fields}, and sends them. It waits out the errors that are worth it. */
    void sendRelease(JsonObject fields, Predicate<UnavailableException> isWorthWaiting) {
        identity.entrySet().forEach(field -> fields.add(field.getKey(), field.getValue()));
        AtomicInteger attempts = new AtomicInteger();
        AtomicBoolean mayHaveReleased = new AtomicBoolean();
        Endpoint.Attempt attempt = () -> {
            attempts.incrementAndGet();
            try {
                return endpoint.post(releaseOperation, fields, RELEASE_TIMEOUT_MS);
            } catch (UnavailableException | InterruptedException error) {
                if (Transport.hasUnknownOutcome(error)) {
                    mayHaveReleased.set(true);
                }
                throw error;
            }
        };
        try {
            endpoint.sendDespiteInterrupts(RELEASE_TIMEOUT_MS, isWorthWaiting, attempt);
        } catch (LeaseLostException error) {
            // The renewals have ended with the work, so a lease that runs out between the attempts is no loss.
            // The end of a run counts even then, so it is rejected only for a real loss.
            boolean mayHaveRunOut = !(this instanceof Run) && attempts.get() > 1 && watchdog.remainingMs() == 0;
            if (!mayHaveReleased.get() && !mayHaveRunOut) {
                throw error;
            }
        }
    }

    private void clearInterruptOfLoss() {
        if (interruptedByLoss == Thread.currentThread()) {
            interruptedByLoss = null;
            Thread.interrupted();
        }
    }

    private static void throwIfPresent(LeaseLostException loss) {
        if (loss != null) {
            throw loss;
        }
    }
}
