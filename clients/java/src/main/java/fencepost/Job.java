package fencepost;

import java.util.Arrays;
import java.util.Set;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.BooleanSupplier;

/**
 * A candidate in an election or a scheduled job, which runs on a thread of its own. If its task throws or the store is
 * unreachable, the job logs the error and carries on. It ends only at an error that no retry can overcome, such as a
 * rejected token, and logs that too.
 *
 * <p>A job keeps the JVM alive, so close it when your application stops. In Spring, making it a bean is enough. It
 * also closes itself when the JVM shuts down, for instance at SIGTERM.
 */
public final class Job implements AutoCloseable {
    /** The pause after an error, so that work which fails at once leaves the lock to others. */
    private static final long PAUSE_MS = 1000;
    /** Work that ignores its interrupt, or calls {@code System.exit}, must not block the shutdown. */
    private static final long CLOSE_TIMEOUT_MS = 10_000;
    /** How often a wait for a run checks whether it should go on. */
    private static final long LOOK_EVERY_MS = 1000;
    /** How long a shutdown waits for a run before it says why. */
    private static final long WARN_AFTER_MS = 10_000;
    /** No later attempt can overcome these problems. */
    private static final Set<String> FATAL =
            Set.of("invalid", "unauthorized", "forbidden", "not-found", "method", "mismatch", "too-large", "closed");

    private final String name;
    private final Activities activities;
    private final Thread thread;
    private final Thread shutdownHook = new Thread(this::close);
    /** The shutdown hook and a call of {@code close} may both wait for the same run. */
    private final AtomicBoolean hasWarnedOfWait = new AtomicBoolean();
    /** Whether the job is to start no further round. */
    private volatile boolean isClosed;
    /** Whether another thread has closed the job, and so interrupts it. A task that closes its own job runs on. */
    private volatile boolean isStopped;
    /** The lease of the present round, or null. */
    private volatile Lease current;

    /** What a job repeats. */
    interface Rounds<L extends Lease> {
        /** Returns a started lease, or null if there is nothing to do. */
        L acquire() throws InterruptedException;

        /** Does the work and releases the lease. Returns whether the job goes on. */
        boolean run(L lease, BooleanSupplier isStopped) throws Exception;

        /** Sleeps after an error. */
        default void pause(long timeMs) throws InterruptedException {
            Thread.sleep(timeMs);
        }

        /** Called when the job has ended. */
        default void end() {}
    }

    private Job(String name, Activities activities, Rounds<?> rounds) {
        this.name = name;
        this.activities = activities;
        // Log lines and stack dumps show the name of a thread.
        this.thread = new Thread(() -> repeatUntilClosed(rounds), "fencepost " + Masking.masked(name));
        this.thread.setDaemon(false);
    }

    /** Runs {@code check} on the caller's thread, so that the caller learns of a wrong argument. */
    static Job start(String name, Activities activities, Endpoint.Attempt check, Rounds<?> rounds) {
        try {
            check.send();
        } catch (FencepostException error) {
            // Once the job runs, an outdated service was rolled back, and may return.
            if (FATAL.contains(error.code()) || isOutdated(error)) {
                throw error;
            }
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
        if (activities.jobs.stream().anyMatch(other -> other.name.equals(name) && !other.isClosed)) {
            Log.warn("this client already has a job named " + name + ", which goes on beside the new one; if the new "
                    + "one replaces it, as after a reload, close the first Job, or its old code will still run");
        }
        Job job = new Job(name, activities, rounds);
        activities.jobs.add(job);
        try {
            activities.checkOpen();
            Runtime.getRuntime().addShutdownHook(job.shutdownHook);
        } catch (RuntimeException tooLate) {
            activities.jobs.remove(job);
            throw tooLate;
        }
        job.thread.start();
        return job;
    }

    /**
     * Ends the job. A scheduled run that no other attempt would repeat may finish first, unless you interrupt this call
     * or the program calls {@code System.exit}. It interrupts any other work, and waits up to 10 s until that has ended
     * and its lock is free.
     */
    @Override
    public void close() {
        endRounds();
        if (isOnThisThread()) {
            return;
        }
        awaitRun();
        isStopped = true;
        Stops.interrupt(thread);
        try {
            thread.join(CLOSE_TIMEOUT_MS);
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }

    /** Lets the job start no further round. */
    void endRounds() {
        isClosed = true;
    }

    /** Whether {@link #awaitRun} would wait. Call {@link #endRounds} first, or a run may begin just afterwards. */
    boolean hasRunToFinish() {
        return !isOnThisThread() && !isStopped && current instanceof Run run && run.mustFinish();
    }

    /** Waits for a run that must finish. An interrupt ends the wait, and stays set. */
    void awaitRun() {
        Stopwatch began = new Stopwatch();
        try {
            while (hasRunToFinish() && !isExiting()) {
                if (began.elapsedMs() >= WARN_AFTER_MS && !hasWarnedOfWait.getAndSet(true)) {
                    Log.warn("the shutdown is waiting for a run of " + name
                            + ", which nobody would repeat; set maxHold to limit a run");
                }
                thread.join(LOOK_EVERY_MS);
            }
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }

    /** Interrupts the work, and does not wait, not even for an interrupt that a stalled disk holds up. */
    void beginClose() {
        endRounds();
        if (!isOnThisThread() && !isStopped) {
            isStopped = true;
            Background.execute(() -> Stops.interrupt(thread));
        }
    }

    boolean isOnThisThread() {
        return Thread.currentThread() == thread;
    }

    private void repeatUntilClosed(Rounds<?> rounds) {
        try {
            repeat(rounds);
        } finally {
            rounds.end();
            activities.jobs.remove(this);
            try {
                Runtime.getRuntime().removeShutdownHook(shutdownHook);
            } catch (IllegalStateException shuttingDown) {
                // The hook waits for this thread. A cancelled wait must end before the JVM does.
                Background.awaitCancellations();
            }
        }
    }

    private <L extends Lease> void repeat(Rounds<L> rounds) {
        Throwable outage = null;
        while (!isClosed) {
            L lease = null;
            try {
                lease = rounds.acquire();
                outage = null;
                if (lease != null && !runRound(rounds, lease)) {
                    return;
                }
            } catch (Throwable error) { // a StackOverflowError of one run must not end all later ones
                boolean isFromAcquire = lease == null;
                if (isClosed && isCausedByStop(error) || isFromAcquire && isClientClosed(error)) {
                    return;
                }
                if (isFromAcquire && error instanceof FencepostException known && FATAL.contains(known.code())) {
                    Log.error(name + " has failed, and ends because trying again would not help", error);
                    return;
                }

                // A busy lock is not worth a warning, and an outage is worth only one.
                boolean isUnavailable = error instanceof UnavailableException;
                boolean isReported = isUnavailable && outage != null && isOutdated(outage) == isOutdated(error);
                boolean isUsual = isFromAcquire && (error instanceof BusyException || isReported);
                outage = isFromAcquire && isUnavailable ? error : null;
                if (!isUsual) {
                    Log.warn(name + (isClosed ? " has failed" : " has failed, and goes on"), error);
                }
                pause(rounds);
            }
        }
    }

    private void pause(Rounds<?> rounds) {
        try {
            rounds.pause(isClosed ? 0 : PAUSE_MS);
        } catch (InterruptedException interrupted) {
            // Only `isClosed` ends the job, since the interrupt may come from a timer that the work has left behind.
        }
    }

    /** Returns whether the job goes on. */
    private <L extends Lease> boolean runRound(Rounds<L> rounds, L lease) throws Exception {
        // In this order, either `hasRunToFinish` sees the lease, or the work does not begin.
        current = lease;
        try {
            if (isClosed) {
                lease.close();
                return false;
            }
            return rounds.run(lease, () -> isStopped);
        } finally {
            current = null;
            Thread.interrupted(); // one that the work has left would fail the next round, and a stop sets `isClosed`
        }
    }

    /** Whether a thread has called {@code System.exit}. That call never returns, and a run may be waiting for it. */
    private static boolean isExiting() {
        return Thread.getAllStackTraces().values().stream()
                .flatMap(Arrays::stream)
                .anyMatch(frame -> frame.getClassName().equals("java.lang.Runtime")
                        && frame.getMethodName().equals("exit"));
    }

    private static boolean isCausedByStop(Throwable error) {
        return error instanceof InterruptedException || isClientClosed(error);
    }

    private static boolean isOutdated(Throwable error) {
        return error instanceof FencepostException known && known.code().equals("outdated");
    }

    private static boolean isClientClosed(Throwable error) {
        return error instanceof FencepostException known && known.code().equals("closed");
    }
}
