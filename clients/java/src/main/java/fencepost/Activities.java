package fencepost;

import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/** The jobs, waits and leases of one client, so that {@code close} can stop them and await their end. */
final class Activities {
    /** Work that goes on for longer must not block {@code close}. */
    private static final long CLOSE_TIMEOUT_MS = 10_000;
    private static final long POLL_MS = 10;

    final Set<Job> jobs = ConcurrentHashMap.newKeySet();
    /** Each asks the service to cancel one request for a lease. */
    final Set<Runnable> waits = ConcurrentHashMap.newKeySet();
    /** Those that are neither released nor lost. */
    final Set<Lease> leases = ConcurrentHashMap.newKeySet();

    private volatile boolean isClosed;

    static FencepostException closed() {
        return FencepostException.of("closed", "the client is closed; open another one");
    }

    /** Throws if the client is closed. Call it after adding to one of the sets, so that {@link #close} misses none. */
    void checkOpen() {
        if (isClosed) {
            throw closed();
        }
    }

    /** Stops the jobs, and waits for the runs that must finish. The client stays open, since they may need it. */
    void finishRuns() {
        jobs.forEach(Job::endRounds);
        List<Job> finishing = jobs.stream().filter(Job::hasRunToFinish).toList();
        if (!finishing.isEmpty()) {
            jobs.stream().filter(job -> !finishing.contains(job)).forEach(Job::beginClose);
            leases.forEach(Lease::releaseIfOnThisThread); // a run may be waiting for one of them
            finishing.forEach(Job::awaitRun);
        }
    }

    /**
     * Stops jobs and waits, and gives the holders of leases time to finish. It does not interrupt them before that time
     * is over, since their locks are intact. Returns whether they have all finished.
     */
    boolean close() {
        isClosed = true;
        jobs.forEach(Job::beginClose);
        Stopwatch began = new Stopwatch();
        leases.stream().takeWhile(lease -> began.elapsedMs() < CLOSE_TIMEOUT_MS).forEach(Lease::releaseIfOnThisThread);

        Uninterruptibly.call(() -> {
            while (isBusy() && began.elapsedMs() < CLOSE_TIMEOUT_MS) {
                // A cancellation can overtake its request, so it is repeated.
                waits.stream().takeWhile(wait -> began.elapsedMs() < CLOSE_TIMEOUT_MS).forEach(Runnable::run);
                Thread.sleep(POLL_MS);
            }
            return null;
        });
        Background.awaitCancellations();

        boolean isIdle = waits.isEmpty() && leases.isEmpty();
        for (Lease lease : leases) {
            lease.giveUp();
            Log.warn("the client was closed while " + lease.name() + " was held, so that lock is left to expire; "
                    + "close a client only after the work under its locks has ended");
        }
        return isIdle;
    }

    private boolean isBusy() {
        // In this order, because a wait lists its lease before it ends.
        return jobs.stream().anyMatch(job -> !job.isOnThisThread()) || !waits.isEmpty() || !leases.isEmpty();
    }
}
