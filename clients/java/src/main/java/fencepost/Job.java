package fencepost;

import java.util.Set;
import java.util.function.BooleanSupplier;

/**
 * A candidate or a scheduled job, on a thread of its own. It logs errors and goes on. It keeps the JVM alive until it
 * is closed, and closes itself when the JVM shuts down, for instance at SIGTERM.
 */
public final class Job implements AutoCloseable {
    /** The pause after an error, so that work which fails at once leaves the lock to others. */
    private static final long PAUSE_MS = 1000;
    /** Work that ignores its interrupt, or calls {@code System.exit}, must not block the shutdown. */
    private static final long CLOSE_TIMEOUT_MS = 10_000;
    /** No later attempt can overcome these problems. */
    private static final Set<String> FATAL =
            Set.of("invalid", "unauthorized", "forbidden", "not-found", "method", "mismatch", "too-large");

    private final String name;
    private final Thread thread;
    private final Thread shutdownHook = new Thread(this::close);
    private volatile boolean isClosed;
    /** Whether another thread has closed the job. A task that closes its own job is not cut short. */
    private volatile boolean isStopped;

    /** What a job repeats. */
    interface Rounds<L extends Lease> {
        /** Returns a started lease, or null if there is nothing to do. */
        L acquire() throws InterruptedException;

        /** Does the work and releases the lease. Returns whether the job goes on. */
        boolean run(L lease, BooleanSupplier isStopped) throws Exception;
    }

    private Job(String name, Rounds<?> rounds) {
        this.name = name;
        // Log lines and stack dumps show the name of a thread.
        this.thread = new Thread(() -> repeatUntilClosed(rounds), "fencepost " + Masking.masked(name));
        this.thread.setDaemon(false);
    }

    /** Runs {@code check} on the caller's thread, so that the caller learns of a wrong argument. */
    static Job start(String name, Endpoint.Attempt check, Rounds<?> rounds) {
        try {
            check.send();
        } catch (FencepostException error) {
            if (FATAL.contains(error.code())) {
                throw error;
            }
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
        Job job = new Job(name, rounds);
        Runtime.getRuntime().addShutdownHook(job.shutdownHook);
        job.thread.start();
        return job;
    }

    /** Ends the job. It interrupts running work, and waits up to 10 s until that has ended and its lock is free. */
    @Override
    public void close() {
        isClosed = true;
        if (Thread.currentThread() == thread) {
            return;
        }
        isStopped = true;
        thread.interrupt();
        try {
            thread.join(CLOSE_TIMEOUT_MS);
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }

    private void repeatUntilClosed(Rounds<?> rounds) {
        try {
            repeat(rounds);
        } catch (InterruptedException closed) {
            isClosed = true;
        } finally {
            try {
                Runtime.getRuntime().removeShutdownHook(shutdownHook);
            } catch (IllegalStateException shuttingDown) {
                // The hook waits for this thread. A cancelled wait must end before the JVM does.
                Thread.interrupted();
                Background.awaitCancellations();
            }
        }
    }

    private <L extends Lease> void repeat(Rounds<L> rounds) throws InterruptedException {
        boolean isInOutage = false;
        while (!isClosed) {
            L lease = null;
            try {
                lease = rounds.acquire();
                isInOutage = false;
                if (lease != null && !rounds.run(lease, () -> isStopped)) {
                    return;
                }
            } catch (Throwable error) { // a StackOverflowError of one run must not end all later ones
                if (isClosed && error instanceof InterruptedException) {
                    return;
                }
                if (lease == null && error instanceof FencepostException known && FATAL.contains(known.code())) {
                    Log.error(name + " has failed, and ends", error);
                    return;
                }
                boolean isUnavailable = lease == null && error instanceof UnavailableException;
                if (!(isUnavailable && isInOutage || lease == null && error instanceof BusyException)) {
                    Log.warn(name + " has failed, and goes on", error);
                }
                isInOutage = isUnavailable;
                // The work may have left an interrupt that is not the job's end.
                Thread.interrupted();
                Thread.sleep(isClosed ? 0 : PAUSE_MS);
            }
        }
    }
}
