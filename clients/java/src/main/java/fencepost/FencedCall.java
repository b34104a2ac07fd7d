package fencepost;

import fencepost.jdbc.Framework;
import fencepost.jdbc.Jdbc;
import fencepost.jdbc.Transaction;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.Set;
import javax.sql.DataSource;

/**
 * A transaction that commits only if no newer holder has reached its rows. The database does the steps, and this class
 * decides when to send them. tests/database-cases holds all languages to the same outcomes.
 *
 * <p>The rows advance in a transaction of their own. Otherwise a holder that is paused after its read would keep them
 * locked, and the next holder could not work.
 */
final class FencedCall {
    /** How often the advance is repeated after a deadlock or a serialization failure. */
    private static final int CONFLICT_RETRIES = 4;
    /** Every call waits this long for a locked row, since the last holder may just be committing. */
    private static final long MIN_WAIT_MS = 1000;
    /** Longer attempts to get a row would use up the timeout of a framework's transaction, and overlook a loss. */
    private static final long ATTEMPT_MS = 1000;

    private final DataSource pool;
    /** Null without a framework. */
    private final Framework.Manager manager;
    private final List<FencedRow> rows;
    private final Options options;
    private final FencedErrors errors;
    private final Stopwatch began = new Stopwatch();
    private HeldLocks held;
    private FencedSteps steps;

    FencedCall(DataSource pool, Framework.Manager manager, List<FencedRow> rows, Options options) {
        if (rows.stream().map(row -> row.lock).distinct().limit(Several.MAX_NAMES + 1).count() > Several.MAX_NAMES) {
            throw new InvalidRequestException("the rows have more than " + Several.MAX_NAMES + " locks; split the "
                    + "call, or let one lock cover several rows");
        }
        if (rows.isEmpty() || rows.stream().anyMatch(row -> row.key.isEmpty())) {
            throw new InvalidRequestException("fenced needs at least one row, and a key for each, as in "
                    + "FencedRow.of(\"orders/1001\", \"orders\").key(\"id\", 1001)");
        }
        Set<String> fields = options.toFields().keySet();
        if (!Set.of("ttl", "max_hold").containsAll(fields)) {
            throw new InvalidRequestException(
                    "fenced takes only a wait timeout, ttl, maxHold, onLoss, setup and lease");
        } else if (options.lease() != null && (!fields.isEmpty() || options.lossCallback() != null)) {
            throw new InvalidRequestException("fenced takes no lock when it gets a lease, so pass ttl, maxHold and "
                    + "onLoss to the call that takes that lease");
        }
        this.pool = manager == null ? pool : manager.pool();
        this.manager = manager;
        this.rows = List.copyOf(rows);
        this.options = options;
        this.errors = new FencedErrors(this.rows, options.lease() == null);
    }

    <T, E extends Exception> T run(Fencepost client, FencedWork<T, E> work)
            throws E, SQLException, InterruptedException {
        if (manager != null) {
            prepareThread();
        }
        Several own = options.lease() == null ? takeLocks(client) : null;
        held = own == null ? options.lease() : own.held();
        try (Turn turn = own == null ? Turn.of(held, pool) : Turn.NONE) {
            steps = new FencedSteps(rows, held, own == null, options.setup());
            turn.await(MIN_WAIT_MS, this::remainingMs);
            return commit(turn, work);
        } catch (Exception error) {
            errors.throwIfExplained(error, own == null ? held.poll() : own.end());
            throw error;
        } finally {
            if (own != null) {
                own.end(); // after a commit, the database has checked the rows, so a loss since then has done no harm
            }
        }
    }

    /** Refuses a transaction on this pool, and frees the thread's connections, which the lock's holder may need. */
    private void prepareThread() throws SQLException {
        if (manager.isInTransaction()) {
            throw JdbcTransaction.insideTransaction();
        }
        manager.releaseConnections();
        // A DataSource that shares a connection can hand out a transaction that the framework would end unknowingly.
        if (!manager.hasConnection()) {
            JdbcTransaction.begin(pool).close();
        }
    }

    private Several takeLocks(Fencepost client) throws InterruptedException {
        try {
            return client.several(rows.stream().map(row -> row.lock).distinct().toList(), options.forLocksOfFenced());
        } catch (LeaseLostException loss) {
            throw errors.stale("lost", loss.getMessage(), loss);
        }
    }

    /** Runs the work and commits it. {@link Frameworks#runsTransaction} finds this method on the stack by its name. */
    private <T, E extends Exception> T commit(Turn turn, FencedWork<T, E> work)
            throws E, SQLException, InterruptedException {
        PendingInterrupt interrupt = new PendingInterrupt();
        // The turn ends first, so that a listener after the transaction can use the lease.
        try (Transaction transaction = beginWhenFree(turn);
                turn;
                LossAbort abort = new LossAbort(held, transaction)) {
            Connection connection = transaction.connection();
            WorkConnection guarded = new WorkConnection(connection, steps);
            transaction.bypassCache(rows.stream().map(row -> row.table).distinct().toList());
            checkLease();
            if (Thread.interrupted()) {
                throw new InterruptedException();
            }
            T result = TransactionCheck.<T, E>runInOwnTransaction(() -> guarded.run(work));

            interrupt.setAside();
            transaction.commit(() -> {
                guarded.check();
                checkRows(connection);
                // A closed socket would hide the outcome of the commit. An interrupt closes that of a virtual thread.
                held.interrupt().postpone();
                abort.disarm();
                checkLease();
                turn.close();
            });
            return result;
        } finally {
            interrupt.restore();
            held.interrupt().resume();
        }
    }

    /** Repeats {@link #begin} while a row is locked, and returns the work's transaction. */
    private Transaction beginWhenFree(Turn turn) throws SQLException, InterruptedException {
        Stopwatch waited = new Stopwatch();
        long waitMs = ATTEMPT_MS;
        boolean hasWarned = false;
        int conflicts = 0;
        while (true) {
            checkLease();
            try {
                return begin(waitMs);
            } catch (SQLException error) {
                // The last writes of an older holder must not make the present one fail.
                if (Jdbc.has(error, "40001", "40P01") && conflicts++ < CONFLICT_RETRIES) {
                    continue;
                }
                if (!Jdbc.has(error, "FP017")) {
                    errors.throwIfAdvanceExplains(error, held);
                    throw error;
                }
                turn.refuseWaitForItself(this::awaitTurnBriefly);

                long waitedMs = waited.elapsedMs();
                waitMs = Math.min(Math.max(remainingMs(), MIN_WAIT_MS - waitedMs), ATTEMPT_MS);
                if (waitMs <= 0) {
                    throw errors.busy(error);
                } else if (!hasWarned && waitedMs >= MIN_WAIT_MS) {
                    Log.warn("fenced is waiting, because " + errors.busy(error).getMessage());
                    hasWarned = true;
                }
                steps.repeatAfter(waitedMs);
            }
        }
    }

    private void awaitTurnBriefly() throws SQLException {
        try (Transaction transaction = newTransaction()) {
            steps.awaitTurnBriefly(transaction.connection());
        }
    }

    /** Advances the rows, and begins the work's transaction. */
    private Transaction begin(long waitMs) throws SQLException, InterruptedException {
        Transaction first = newTransaction();
        if (steps.canUseOneRequest(first.connection())) {
            return first.startWith(() -> steps.advanceAndBeginWork(first.connection(), waitMs));
        }
        try (first) {
            steps.advance(first.connection(), waitMs);
        }
        Transaction second = newTransaction();
        return second.startWith(() -> steps.beginWork(second.connection()));
    }

    private Transaction newTransaction() throws SQLException {
        return manager == null ? JdbcTransaction.begin(pool) : manager.begin();
    }

    private void checkRows(Connection connection) throws SQLException {
        try {
            if (!steps.check(connection)) {
                // While the store still has the leases, no newer holder has existed.
                Uninterruptibly.call(() -> {
                    held.confirm();
                    return null;
                });
            }
        } catch (LeaseLostException loss) {
            throw errors.stale("stale", loss.getMessage(), loss);
        } catch (SQLException error) {
            errors.throwIfCheckExplains(error);
            throw error;
        }
    }

    private void checkLease() {
        try {
            held.check();
        } catch (LeaseLostException loss) {
            throw errors.stale("lost", loss.getMessage(), loss);
        }
    }

    private long remainingMs() {
        return options.waitMs() - began.elapsedMs();
    }
}
