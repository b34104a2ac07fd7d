package fencepost;

// # Design
//
// `withLock` and `once` end where their work ends, so they are refused before they take anything. A lease can rightly
// be held until the commit, so only its release tells, and the exception then makes Spring roll back. Rejected: holding
// the lock until the commit, since two locks that are taken one after the other would become nested, and can deadlock.

/** Refuses a lock that ends before Spring commits, since its next holder would read the old rows. */
final class TransactionCheck {
    /** For a lock that may end at any time. */
    static final TransactionCheck NONE = new TransactionCheck(null, null);

    private static final String UNLESS_NO_ROWS = "if it protects no rows of that transaction, add .inTransaction() to "
            + "its Options";

    private final Spring spring;
    private final String name;
    /** The thread whose transaction has taken the lock. Null once that transaction or the lock has ended. */
    private volatile Thread thread;

    private TransactionCheck(Spring spring, String name) {
        this.spring = spring;
        this.name = name;
    }

    static void beforeWithLock(String name, Options options) {
        if (wouldEndEarly(options)) {
            throw new InvalidRequestException("the lock " + name + " would end before Spring commits the open "
                    + "transaction, so the next holder would read the old rows, and the work has not run; "
                    + adviceFor(name));
        }
    }

    static void beforeOnce(String key, Options options) {
        if (wouldEndEarly(options)) {
            throw new InvalidRequestException("once would store the result of " + key + " before Spring commits the "
                    + "open transaction, so it would outlast a rollback, and the work has not run; call once from a "
                    + "method without @Transactional, and begin the transaction in its work; " + UNLESS_NO_ROWS);
        }
    }

    /** Remembers the transaction in which this thread takes a lock, for {@link #afterRelease}. */
    static TransactionCheck begin(String name, Options options) {
        Spring spring = findUnlessAllowed(options);
        if (spring == null || !spring.isInWritingTransaction()) {
            return NONE;
        }
        TransactionCheck check = new TransactionCheck(spring, name);
        check.thread = Thread.currentThread();
        spring.synchronize("afterCompletion", outcome -> check.thread = null);
        return check;
    }

    /** Throws if the transaction that has taken the lock is still at work on this thread. It does so only once. */
    void afterRelease() {
        boolean isSameTransaction = thread == Thread.currentThread();
        if (isSameTransaction) {
            thread = null;
        }
        if (isSameTransaction && isCommitAhead(spring)) {
            throw new InvalidRequestException("the lock " + name + " was released before Spring has committed the open "
                    + "transaction, so the next holder can read the old rows; let this exception roll it back, and "
                    + adviceFor(name));
        }
    }

    private static boolean wouldEndEarly(Options options) {
        Spring spring = findUnlessAllowed(options);
        return spring != null && isCommitAhead(spring);
    }

    private static Spring findUnlessAllowed(Options options) {
        return options.mayEndInTransaction() ? null : Spring.find(options);
    }

    /** The transaction of a test is one that the program will not have in production. */
    private static boolean isCommitAhead(Spring spring) {
        return spring.isInWritingTransaction() && !Spring.isCompleting() && !spring.isInTestTransaction();
    }

    private static String adviceFor(String name) {
        return "take the lock in a method without @Transactional and begin the transaction inside it, or on "
                + "PostgreSQL, write TransactionLock.of(\"" + name + "\").take(dataSource, options); " + UNLESS_NO_ROWS;
    }
}
