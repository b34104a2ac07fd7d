package fencepost;

import com.google.gson.JsonObject;
import java.util.ArrayList;
import java.util.List;
import java.util.OptionalLong;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;

/**
 * A lock that you hold. The client renews it in the background until you close it, so take it in a try-with-resources
 * statement. Any thread may use or close it.
 *
 * <p>A lease can be lost, for example if the store stays unreachable. The client then interrupts the thread that took
 * the lock, unless you have set {@link Options#onLoss} or {@link Options#checkManually}. Since a paused process notices
 * that too late, send the {@link #fence} with every write that must not come from a former holder.
 */
public class Lease implements AutoCloseable {
    /** Completes when the thread that took the lock releases it, loses it, or hands it over to a future. */
    final CompletableFuture<Void> endOfThreadHold = new CompletableFuture<>();
    /** Whether a job's task is inside a {@link FencepostLock} on this lease, and so relies on it. */
    volatile boolean isEnteredByTask;
    /** Whether an open transaction takes the release over, as {@link KeptLocks#watch} describes. It can be null. */
    volatile BooleanSupplier staysForCommit;
    /** Whether {@link #check} or the callback has told the holder of a loss. */
    volatile boolean hasReportedLoss;
    /** A loss runs these in the background, whatever the options say. */
    final Set<Runnable> lossListeners = ConcurrentHashMap.newKeySet();
    /** The fields by which requests name the lease. */
    final JsonObject identity;

    private final Endpoint endpoint;
    private final Grant grant;
    private final String releaseOperation;
    /** Only a {@link CombinedLease} can have more than one. */
    private final List<Watchdog> watchdogs;
    private final AtomicBoolean released = new AtomicBoolean();
    private final LossInterrupt interrupt = new LossInterrupt();
    /** What a loss triggers if there is no callback. */
    private volatile Runnable stopWork;
    private volatile boolean hasCallback;
    private volatile boolean isCheckedManually;
    private volatile boolean isExclusive;
    /** One for each watchdog, or none if the lease is not in the metrics. */
    private final List<Meter.Hold> holds = new ArrayList<>(1);

    /** Each renewal and release identifies the lease by {@code fields} and the owner token, which is added to them. */
    Lease(Endpoint endpoint, Grant grant, String releaseOperation, JsonObject fields) {
        this(endpoint, grant, releaseOperation, fields,
                List.of(new Watchdog(endpoint, endpoint.name(), fields, grant)));
        identity.addProperty("owner", grant.owner());
    }

    Lease(Endpoint endpoint, Grant grant, String releaseOperation, JsonObject identity, List<Watchdog> watchdogs) {
        this.endpoint = endpoint;
        this.grant = grant;
        this.releaseOperation = releaseOperation;
        this.identity = identity;
        this.watchdogs = watchdogs;
        this.stopWork = () -> interrupt.request(endpoint.state.clock);
    }

    /** Returns the name of the lock. */
    public String name() {
        return endpoint.name();
    }

    /**
     * Returns the fencing token, which rises with each holder of the lock. Send it with every write, so that the
     * resource can reject a holder that has lost the lock without noticing.
     *
     * @throws FencepostException if the store issues no fences, since your writes would otherwise go unprotected
     */
    public long fence() {
        return grant.requireFence(name());
    }

    /** Returns the fencing token if the store issues fences, for code that can also do without one. */
    public OptionalLong issuedFence() {
        return grant.fence();
    }

    /** Returns which of a semaphore's permits this lease holds, counted from 0, for example to choose a GPU. */
    public List<Integer> slots() {
        return grant.slots();
    }

    /**
     * Throws if the lock is no longer held. Call it between steps that ignore interrupts, and before a commit. It is
     * cheap, because it only reads the clock and sends no request.
     *
     * @throws LeaseLostException if the lease is lost or closed
     */
    public void check() {
        LeaseLostException loss = poll();
        if (loss != null) {
            hasReportedLoss = true;
            interrupt.sendIfHolder();
            throw loss;
        }
        if (released.get()) {
            throw new LeaseLostException("the lease of " + name() + " has already been released", null);
        }
    }

    /**
     * Releases the lock, and clears the interrupt if a loss has caused one. If the service or the store stays
     * unreachable for 5 s, this logs a warning and returns, and the client keeps trying in the background. Further
     * calls do nothing, and neither does a call while a job's task has entered this lock through
     * {@link Fencepost#reentrant}.
     *
     * <p>Inside a transaction of Spring that has yet to commit, the lock stays held until that transaction ends,
     * unless you have set {@link Options#inTransaction}.
     *
     * @throws LeaseLostException if the lease was lost earlier, so that someone else may have held the lock; with
     *     {@link Options#checkManually}, that is only logged
     */
    @Override
    public void close() {
        boolean staysHeld = isEnteredByTask || staysForCommit != null && staysForCommit.getAsBoolean();
        LeaseLostException loss = staysHeld ? null : endWork();
        if (loss != null) {
            throw loss;
        }
    }

    /** Starts the renewals, and reports a loss as the options say. If this throws, it has released the lock. */
    void start(Options options) throws InterruptedException {
        Consumer<LeaseLostException> callback = options.lossCallback();
        hasCallback = callback != null;
        isCheckedManually = options.checksManually();
        isExclusive = options.isExclusive();
        Meter meter = endpoint.state.meter;
        if (meter != null) {
            watchdogs.forEach(watchdog -> holds.add(meter.begin(this, watchdog.lock(), watchdog.grant())));
        }
        endpoint.state.activities.leases.add(this);
        try {
            // A closing client releases its locks, which can hand one of them to its own waiting calls.
            endpoint.state.activities.checkOpen();
            confirmOldGrants();
            AtomicInteger intact = new AtomicInteger(watchdogs.size());
            for (int place = 0; place < watchdogs.size(); place++) {
                Meter.Hold hold = holds.isEmpty() ? null : holds.get(place);
                watchdogs.get(place).start(loss -> {
                    if (hold != null) {
                        hold.end(loss);
                    }
                    if (intact.decrementAndGet() == 0) {
                        unlist();
                        endOfThreadHold.complete(null);
                    }
                    lossListeners.forEach(endpoint.state.clock::reportLoss);
                    if (callback != null) {
                        endpoint.state.clock.reportLoss(() -> {
                            hasReportedLoss = true;
                            callback.accept(loss);
                        });
                    } else if (!isCheckedManually && interruptsAtLoss()) {
                        stopWork.run();
                    }
                });
            }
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
     * takes precedence over the work's outcome, unless the work checks manually.
     */
    <T, E extends Exception> T run(Work<T, E> work) throws E, InterruptedException {
        T result;
        try {
            result = work.run(this);
            LazyWork.refusePublisher(result, "it would run after the release of " + name());
        } catch (Exception error) {
            LeaseLostException loss = endWork();
            if (loss != null) {
                throw new LeaseLostException(loss.getMessage(), error);
            }
            throw error;
        } catch (Throwable error) { // Kotlin and Scala also throw what is neither an Exception nor an Error
            end();
            throw error;
        }
        if (Futures.isFuture(result)) {
            return Futures.holdUntilDone(this, result);
        }
        close();
        return result;
    }

    /** From now on, a loss calls {@code stop} instead of interrupting the thread that took the lock. */
    void stopWorkBy(Runnable stop) {
        endOfThreadHold.complete(null);
        Watchdog watchdog = watchdog();
        synchronized (watchdog) { // it reports a loss within this monitor, so either it or this block calls `stop`
            boolean isLost = watchdog.poll() != null;
            stopWork = () -> endpoint.state.clock.reportLoss(stop);
            interrupt.withdraw();
            if (isLost && !hasCallback && !isCheckedManually) {
                stopWork.run();
            }
        }
    }

    /** The watchdog calls it within its monitor, at a loss. */
    boolean interruptsAtLoss() {
        return true;
    }

    Watchdog watchdog() {
        return watchdogs.get(0);
    }

    /** Ends a lease that another request has released. {@code loss} can be null. */
    void endWithoutRelease(LeaseLostException loss) {
        endHold(loss);
        released.set(true);
        watchdogs.forEach(Watchdog::stop);
        unlist();
    }

    /** Reports a loss because the client is closing, and leaves the lock to expire. */
    void giveUp() {
        endHold(null);
        watchdogs.forEach(watchdog -> watchdog.giveUp("the client was closed"));
    }

    /** Renews the lease before its time, so that its holder knows of any loss. */
    void renewNow() {
        RenewalBatch.split(watchdogs).forEach(RenewalBatch::renew);
    }

    /** Lets {@link #releaseIfOnThisThread} release a lease whose callback is only that of {@link Several}. */
    void workStaysOnThread() {
        hasCallback = false;
    }

    /**
     * Releases the lock if the thread that closes the client holds it, since that thread cannot wait for itself. A loss
     * callback or a future suggests that the work runs on another thread, so such a lease stays. A released one counts
     * as lost, which makes {@link #check} throw, but its holder is not interrupted.
     */
    void releaseIfOnThisThread() {
        if (interrupt.isHolder() && !hasCallback && !endOfThreadHold.isDone()) {
            watchdogs.forEach(Watchdog::mute);
            interrupt.withdraw();
            giveUp();
            unlist();
            try {
                release(true);
            } catch (FencepostException error) {
                Release.warnOfFailure(name(), error);
            }
        }
    }

    /** Tells the service that the lease has ended. A scheduled run adds its outcome. */
    void release(boolean isLost) {
        sendRelease(new JsonObject(), isLost);
    }

    void confirm() throws InterruptedException {
        RenewalBatch.confirm(endpoint, watchdogs);
    }

    HeldLocks held() {
        return new HeldLocks(List.of(endpoint.lock()), lock -> fence(), List.of(this), interrupt);
    }

    boolean isExclusive() {
        return isExclusive;
    }

    boolean isReleased() {
        return released.get();
    }

    boolean isCheckedManually() {
        return isCheckedManually;
    }

    /** Like {@link #end}, but if the work checks manually, it logs a loss instead of returning it. */
    LeaseLostException endWork() {
        LeaseLostException loss = end();
        if (loss != null && isCheckedManually) {
            warnOfLoss(loss);
            return null;
        }
        return loss;
    }

    static void warnOfLoss(LeaseLostException loss) {
        Log.warn("a lock was lost before its release, so whatever the work did after its last check may have "
                + "overlapped with the next holder", loss);
    }

    /** Stops the renewals, releases the lock, and returns the loss or null. Further calls only return null. */
    LeaseLostException end() {
        return stop() ? releaseStopped(poll()) : null;
    }

    /** The first step of {@link #end}, which sends nothing. Returns false if the lease has already ended. */
    boolean stop() {
        if (released.getAndSet(true)) {
            return false;
        }
        endOfThreadHold.complete(null);
        watchdogs.forEach(Watchdog::stop);
        interrupt.withdraw();
        return true;
    }

    /** The second step of {@link #end}. {@code loss} is the one that was known at the first, or null. */
    LeaseLostException releaseStopped(LeaseLostException loss) {
        try {
            release(loss != null && remainingMs() == 0);
        } catch (LeaseLostException error) {
            endHold(loss != null ? null : error); // a known loss is already counted
            return loss != null ? loss : error;
        } catch (FencepostException error) {
            if (loss == null) {
                Release.warnOfFailure(name(), error);
            }
        } finally {
            endHold(null);
            unlist();
        }
        return loss;
    }

    /** Adds the lease's identity to {@code fields}, and sends them. */
    void sendRelease(JsonObject fields, boolean isLost) {
        identity.entrySet().forEach(field -> fields.add(field.getKey(), field.getValue()));
        new Release(endpoint, releaseOperation, fields, this).send(isLost);
    }

    /** Returns how long any of its locks is still held. */
    long remainingMs() {
        return watchdogs.stream().mapToLong(Watchdog::remainingMs).max().orElseThrow();
    }

    /** Returns the loss of any of its locks, or null. */
    LeaseLostException poll() {
        for (Watchdog watchdog : watchdogs) {
            LeaseLostException loss = watchdog.poll();
            if (loss != null) {
                return loss;
            }
        }
        return null;
    }

    private void confirmOldGrants() throws InterruptedException {
        for (Watchdog watchdog : watchdogs) {
            if (watchdog.needsConfirmation()) {
                RenewalBatch.confirm(endpoint, watchdogs);
                return;
            }
        }
    }

    /** A release reports one loss at most, and not of which lock. */
    private void endHold(LeaseLostException loss) {
        for (int place = 0; place < holds.size(); place++) {
            holds.get(place).end(place == 0 ? loss : null);
        }
    }

    private void unlist() {
        endpoint.state.activities.leases.remove(this);
    }
}
