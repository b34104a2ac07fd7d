package fencepost;

import java.sql.SQLException;

// # Design
//
// `withLock` and `once` end where their work ends, so they are refused before they take anything. A lease can rightly
// be held until the commit, so it is never refused, and `KeptLocks` delays a release that comes too early.
//
// Rejected: making the commit fail. The work has had its outside effects by then, and each retry would repeat them.

/** Refuses a lock or {@code once} that would end before the open transaction, so that others would read old rows. */
final class TransactionCheck {
    private static final String UNLESS_NO_ROWS = "if it protects no rows of that transaction, as around a REQUIRES_NEW "
            + "method, add .inTransaction() to its Options";
    /** Set while this thread runs the work of {@code fenced} or {@code transactionOnce}, and otherwise null. */
    private static final ThreadLocal<Boolean> IN_OWN_TRANSACTION = new ThreadLocal<>();

    interface Body<T, E extends Exception> {
        T run() throws E, SQLException, InterruptedException;
    }

    private TransactionCheck() {}

    static void beforeWithLock(String name, Options options) {
        if (isRefused(name, options)) {
            throw new InvalidRequestException("the lock " + name + " would end before Spring commits the open "
                    + "transaction, so the next holder would read the old rows, and the work has not run; take the "
                    + "lock in a method without @Transactional and begin the transaction inside it, or on PostgreSQL, "
                    + "write TransactionLock.of(\"" + name + "\").take(dataSource, options); " + UNLESS_NO_ROWS);
        }
    }

    static void beforeOnce(String key, Options options) {
        boolean isInOwn = IN_OWN_TRANSACTION.get() != null && !options.mayEndInTransaction();
        if (isInOwn || isRefused(key, options)) {
            throw new InvalidRequestException("once would store the result of " + key + " before "
                    + (isInOwn ? "the enclosing transaction commits" : "Spring commits the open transaction")
                    + ", so it would outlast a rollback, and the work has not run; on PostgreSQL, store the key in "
                    + "that transaction with new OnceKeys().transactionOnce(" + (isInOwn ? "connection" : "dataSource")
                    + ", key, type, options, work), or else call once outside it, and begin the transaction in its "
                    + "work; " + UNLESS_NO_ROWS);
        }
    }

    /** Runs the work of {@code fenced} or {@code transactionOnce}, in which {@code once} is refused. */
    static <T, E extends Exception> T runInOwnTransaction(Body<T, E> work)
            throws E, SQLException, InterruptedException {
        boolean isOutermost = IN_OWN_TRANSACTION.get() == null;
        IN_OWN_TRANSACTION.set(true);
        try {
            T result = work.run();
            LazyWork.refuseInTransaction(result);
            return result;
        } finally {
            if (isOutermost) {
                IN_OWN_TRANSACTION.remove();
            }
        }
    }

    /** Whether this thread has an open transaction that the lock must outlast. */
    static boolean mustOutlast(String name, Options options) {
        return !options.mayEndInTransaction() && !options.admitsOtherPermits()
                && Frameworks.get().hasUncommittedWrites(name);
    }

    /** In the last callbacks, a refusal would only be logged, and the transaction would commit without the work. */
    private static boolean isRefused(String name, Options options) {
        return mustOutlast(name, options) && !Frameworks.get().isCompleting();
    }
}
