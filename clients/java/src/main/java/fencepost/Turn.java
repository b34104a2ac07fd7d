package fencepost;

import fencepost.jdbc.Jdbc;
import fencepost.jdbc.Transaction;
import java.sql.SQLException;
import java.util.Map;
import java.util.WeakHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.LongSupplier;
import javax.sql.DataSource;

/**
 * Lets the calls of {@code fenced} under one lease take turns. They all have the same fence, so no row would tell them
 * apart. The database makes them take turns too, but each call that waited there would occupy a connection.
 */
final class Turn implements AutoCloseable {
    /** For a call that takes its own locks. */
    static final Turn NONE = new Turn(null, null, false);

    /** Its monitor also guards the inner maps. */
    private static final Map<Lease, Map<DataSource, ReentrantLock>> QUEUES = new WeakHashMap<>();

    private final String lock;
    private final ReentrantLock queue;
    /** Whether this thread is inside another call under the lease, through another pool. */
    private final boolean isNested;

    private Turn(String lock, ReentrantLock queue, boolean isNested) {
        this.lock = lock;
        this.queue = queue;
        this.isNested = isNested;
    }

    static Turn of(HeldLocks held, DataSource pool) {
        String lock = held.names().get(0);
        synchronized (QUEUES) {
            var queues = QUEUES.computeIfAbsent(held.leases().get(0), lease -> new WeakHashMap<>());
            ReentrantLock queue = queues.computeIfAbsent(pool, first -> new ReentrantLock(true));
            if (queue.isHeldByCurrentThread()) {
                throw nested(lock, null);
            }
            return new Turn(lock, queue, queues.values().stream().anyMatch(ReentrantLock::isHeldByCurrentThread));
        }
    }

    /** Waits for {@code leastMs} in any case, as for a locked row, and then for the rest of the caller's time. */
    void await(long leastMs, LongSupplier remainingMs) throws InterruptedException {
        if (queue == null || queue.tryLock(leastMs, TimeUnit.MILLISECONDS)) {
            return;
        }
        String problem = "another call of fenced is running under the same lease of " + lock;
        if (remainingMs.getAsLong() > 0) {
            Log.warn("fenced is waiting, because " + problem);
        }
        if (!queue.tryLock(remainingMs.getAsLong(), TimeUnit.MILLISECONDS)) {
            throw new BusyException(problem + ", so the work has not run", lock, null);
        }
    }

    /**
     * Refuses a nested call whose outer call has the turn on the same database, which only the server can tell if they
     * use two pools. {@code askForTurn} fails with FP017 in that case.
     */
    void refuseWaitForItself(Transaction.Statements askForTurn) throws SQLException, InterruptedException {
        try {
            if (isNested) {
                askForTurn.run();
            }
        } catch (SQLException error) {
            if (Jdbc.has(error, "FP017")) {
                throw nested(lock, error);
            }
            throw error;
        }
    }

    /** Further calls do nothing. */
    @Override
    public void close() {
        if (queue != null && queue.isHeldByCurrentThread()) {
            queue.unlock();
        }
    }

    private static InvalidRequestException nested(String lock, SQLException cause) {
        return new InvalidRequestException("this call is inside another one under the same lease of " + lock + ", and "
                + "would wait for it for ever, so the work has not run; name all rows in the outer call", cause);
    }
}
