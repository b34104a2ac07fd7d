package fencepost;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.Comparator;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;
import javax.sql.DataSource;

/**
 * A transaction that commits only if no newer holder has reached its rows. The steps and their SQL are those of the
 * other languages, and tests/database-cases holds all of them to the same outcomes.
 *
 * <p>The rows advance in a transaction of their own. Otherwise a holder that is paused after its read would keep them
 * locked, and the next holder could not work. A loss interrupts nothing, because on a virtual thread an interrupt
 * closes JDBC's socket, even during the commit.
 */
final class FencedCall {
    /** How often the advance is repeated after a deadlock or a serialization failure. */
    private static final int CONFLICT_RETRIES = 4;
    /** The advance always waits this long for a locked row, since the last holder may just be committing. */
    private static final long FIRST_WAIT_MS = 1000;
    /** The limit of lock_timeout. Beyond it, the session's own setting applies. */
    private static final long LONGEST_WAIT_MS = Integer.MAX_VALUE;
    /**
     * Java's holders advance their rows in this order, so that they don't deadlock. Another language may sort keys
     * differently, and the advance is then repeated.
     */
    private static final Comparator<FencedRow> ORDER = Comparator.<FencedRow, String>comparing(row -> row.lock)
            .thenComparing(row -> row.table)
            .thenComparing(row -> row.key.values().toString());

    private final DataSource pool;
    /** Null without Spring. */
    private final SpringTransactions spring;
    private final List<FencedRow> rows;
    /** Each lock once. New rows belong to the first. */
    private final List<String> locks;
    private final Options options;
    private final Stopwatch began = new Stopwatch();

    FencedCall(DataSource pool, SpringTransactions spring, List<FencedRow> rows, Options options) {
        if (rows.isEmpty() || rows.stream().anyMatch(row -> row.key.isEmpty())) {
            throw new InvalidRequestException("fenced needs at least one row, and a key for each, as in "
                    + "FencedRow.of(\"orders/1001\", \"orders\").key(\"id\", 1001)");
        }
        if (!Set.of("ttl", "max_hold").containsAll(options.toFields().keySet())) {
            throw new InvalidRequestException("fenced takes only a wait timeout, ttl, maxHold and onLoss");
        }
        this.pool = spring == null ? pool : spring.pool;
        this.spring = spring;
        this.rows = rows.stream().sorted(ORDER).toList();
        this.locks = rows.stream().map(row -> row.lock).distinct().toList();
        this.options = options.lossCallback() == null ? options.onLoss(loss -> {}) : options;
    }

    <T, E extends Exception> T run(Fencepost client, FencedWork<T, E> work)
            throws E, SQLException, InterruptedException {
        if (spring != null) {
            spring.refuseOpenTransaction();
        }
        Several held;
        try {
            held = client.several(locks, options);
        } catch (LeaseLostException loss) {
            throw new StaleException("lost", loss.getMessage(), loss);
        }

        try {
            List<NamedRow> named = rows.stream().map(row -> new NamedRow(row, held)).toList();
            try {
                advance(named, held);
            } catch (SQLException | StaleException error) {
                refuseForeignFence(error, held);
                throw error;
            }
            return commit(named, held, work);
        } catch (Exception error) {
            throwIfExplained(error, held.end());
            throw error;
        } finally {
            held.end(); // after a commit, the database has checked the rows, so a loss since then has done no harm
        }
    }

    private void advance(List<NamedRow> named, Several held) throws SQLException, InterruptedException {
        long waitMs = FIRST_WAIT_MS;
        boolean hasWaited = false;
        int conflicts = 0;
        while (true) {
            held.check();
            FencedRow current = rows.get(0);
            try (Transaction transaction = JdbcTransaction.begin(pool)) {
                Jdbc.query(transaction.connection(), "SET TRANSACTION ISOLATION LEVEL READ COMMITTED", List.of());
                for (NamedRow row : named) {
                    current = row.row;
                    row.advance(transaction.connection(), waitMs > LONGEST_WAIT_MS ? null : waitMs + "ms");
                }
                transaction.connection().commit(); // no work has run yet, so its outcome is never unknown
                return;
            } catch (SQLException error) {
                // The last writes of an older holder must not make the present one fail.
                if (Jdbc.has(error, "40001", "40P01") && conflicts++ < CONFLICT_RETRIES) {
                    continue;
                }
                if (!Jdbc.has(error, "55P03") || waitMs > LONGEST_WAIT_MS) {
                    throw error;
                }
            }

            waitMs = options.waitMs() - began.elapsedMs();
            String problem = "another transaction, probably that of a paused holder, has locked a row of "
                    + current.table + " under " + current.lock
                    + "; set idle_in_transaction_session_timeout, so that the server ends such transactions";
            if (hasWaited || waitMs <= 0) {
                throw new BusyException(problem, current.lock, null);
            }
            Log.warn("fenced is waiting, because " + problem);
            hasWaited = true;
        }
    }

    private <T, E extends Exception> T commit(List<NamedRow> named, Several held, FencedWork<T, E> work)
            throws E, SQLException, InterruptedException {
        List<String> fences = List.of(NamedRow.declaration("write", locks, held));
        try (Transaction transaction = spring == null ? JdbcTransaction.begin(pool) : spring.begin()) {
            Connection connection = transaction.connection();
            WorkConnection guarded = new WorkConnection(connection, fences);
            guarded.prepare();
            held.check();
            if (Thread.interrupted()) {
                throw new InterruptedException();
            }
            T result = guarded.run(work);
            if (result instanceof Future<?> future ? !future.isDone() : result instanceof CompletionStage) {
                throw new InvalidRequestException("the fenced work has returned a future, which would run outside the "
                        + "transaction, so nothing was committed; do all the work on the calling thread");
            }

            transaction.commit(() -> {
                guarded.check();
                endWork(connection, fences);
                boolean isProven = true;
                for (NamedRow row : named) {
                    isProven &= row.provesLease(connection, locks.get(0));
                }
                if (!isProven) {
                    confirm(held);
                }
                held.check();
            });
            return result;
        }
    }

    /** If the store still has the leases, a higher fence that the advance has met is no newer holder's. */
    private static void refuseForeignFence(Exception error, Several held) throws InterruptedException {
        Optional<String> rejection = error instanceof StaleException
                ? Optional.of(error.getMessage().replaceFirst("; nothing was committed.*", ""))
                : Jdbc.find(error, "FP002").map(Jdbc::messageOf);
        if (rejection.isEmpty()) {
            return;
        }
        try {
            held.confirm();
        } catch (FencepostException mayBeLost) {
            return;
        }
        throw new FencepostException("foreign-fence", rejection.get() + "; the lease is still valid, so that fence "
                + "comes from another store, such as an earlier memory: store, or from before a restore, and a retry "
                + "will not help; make all writers use one store, and reset the fence as "
                + "docs/reference/strict-tables.md#reset-a-fence says", error);
    }

    /** Makes sure that the transaction can still commit, and declares the fences again after a bypass. */
    private static void endWork(Connection connection, List<String> fences) throws SQLException {
        try {
            Jdbc.query(connection, Sql.ALLOW_COMMIT + "; " + Sql.DECLARE, fences);
        } catch (SQLException error) {
            if (Jdbc.has(error, "25P02")) {
                throw new FencepostException("aborted", "the work caught a database error, which has rolled it all "
                        + "back; let the error pass, or put a savepoint around the statement", error);
            } else if (Jdbc.has(error, "34000")) {
                throw new FencepostException("aborted", "the work has ended its transaction, which has rolled it back; "
                        + "leave that to fenced", error);
            }
            throw error;
        }
    }

    /** While the store still has the leases, no newer holder has existed. */
    private static void confirm(Several held) throws InterruptedException {
        try {
            held.confirm();
        } catch (LeaseLostException loss) {
            throw new StaleException("stale", loss.getMessage(), loss);
        }
    }

    /** A late holder can fail in many ways, such as by a constraint or a missing row. {@code loss} can be null. */
    private static void throwIfExplained(Exception error, LeaseLostException loss) {
        if (error instanceof CommitUnknownException || error instanceof StaleException
                || error instanceof InterruptedException
                || error instanceof FencepostException own && own.code().equals("foreign-fence")) {
            return;
        }
        Optional<SQLException> rejection = Jdbc.find(error, "FP002");
        Optional<SQLException> otherLock = Jdbc.find(error, "FP011");
        if (rejection.isPresent()) {
            throw new StaleException("stale", Jdbc.messageOf(rejection.get()), error);
        } else if (loss != null) {
            throw new StaleException("lost", loss.getMessage(), error);
        } else if (error instanceof FencepostException) {
            return;
        } else if (otherLock.isPresent()) {
            throw new FencepostException("wrong-lock", Jdbc.messageOf(otherLock.get()) + ", so nothing was "
                    + "committed; name each row that the work changes, with its own lock", error);
        } else if (Jdbc.has(error, "FP010")) {
            throw new InvalidRequestException("a table has rejected a write from outside the fenced transaction, which "
                    + "was rolled back; use only the connection that the work gets, and in Spring, no other thread "
                    + "and no REQUIRES_NEW", error);
        } else if (Jdbc.find(error, "42704").map(Jdbc::messageOf).orElse("").contains("leave the commit")) {
            throw new FencepostException(
                    "aborted", "the work tried to commit, which has rolled it back; leave the commit to fenced", error);
        }
    }
}
