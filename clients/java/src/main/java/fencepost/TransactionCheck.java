package fencepost;

// # Design
//
// `withLock` and `once` end where their work ends, so they are refused before they take anything. A lease can rightly
// be held until the commit, so only its release tells. It then makes a beforeCommit callback fail, which Spring calls
// only if that very transaction has yet to commit. The same callback decides wherever we cannot tell which transaction
// is open: in a test, and after a commit.
//
// Rejected: throwing at the release, since Spring commits if the method catches that, and in a `finally` it replaces
// the work's own exception. Also rejected: holding the lock until the commit, since two locks that are taken one after
// the other would become nested, and can deadlock.

/** Refuses a lock that ends before Spring commits, since its next holder would read the old rows. */
final class TransactionCheck {
    /** For a lock that may end at any time. */
    static final TransactionCheck NONE = new TransactionCheck(null);

    private static final String NOT_RUN = "the work has not run";
    private static final String NO_COMMIT = "the transaction must roll back";
    private static final String UNLESS_NO_ROWS = "if it protects no rows of that transaction, as around a REQUIRES_NEW "
            + "method, add .inTransaction() to its Options";

    private final String name;
    /** The thread whose transaction has taken the lock. Null once that transaction or the lock has ended. */
    private volatile Thread thread;
    /** Null until that thread releases the lock. Only that thread uses it. */
    private InvalidRequestException refusal;

    private TransactionCheck(String name) {
        this.name = name;
    }

    static void beforeWithLock(String name, Options options) {
        Spring spring = findOpenTransaction(options);
        if (spring == null) {
            return;
        }
        if (!spring.isInTestTransaction() && !SpringStack.isCompleting()) {
            throw lockRefusal(name, NOT_RUN);
        }
        spring.synchronize("beforeCommit", unused -> refuseCommit(lockRefusal(name, NO_COMMIT)));
    }

    static void beforeOnce(String key, Options options) {
        Spring spring = findOpenTransaction(options);
        // Outside a test, a late refusal would do the very harm, and leave a stored result without its rows.
        if (spring == null || SpringStack.isCompleting()) {
            return;
        }
        if (!spring.isInTestTransaction()) {
            throw onceRefusal(key, NOT_RUN);
        }
        spring.synchronize("beforeCommit", unused -> refuseCommit(onceRefusal(key, NO_COMMIT)));
    }

    /** Remembers the transaction in which this thread takes a lock, for {@link #afterRelease}. */
    static TransactionCheck begin(String name, Options options) {
        Spring spring = findOpenTransaction(options);
        if (spring == null) {
            return NONE;
        }
        TransactionCheck check = new TransactionCheck(name);
        check.thread = Thread.currentThread();
        spring.synchronize("beforeCommit", unused -> refuseCommit(check.refusal));
        spring.synchronize("afterCompletion", outcome -> check.thread = null);
        return check;
    }

    /** Keeps the transaction that has taken the lock from committing, if it is still at work on this thread. */
    void afterRelease() {
        if (thread != Thread.currentThread()) {
            return;
        }
        thread = null;
        refusal = lockRefusal(name, NO_COMMIT); // made here, so that its stack trace shows the release
        if (SpringStack.isInBeforeCommit()) {
            refuseCommit(refusal); // our own callback may have had its turn
        }
    }

    /** Returns null unless a transaction is open that this lock must outlast. */
    private static Spring findOpenTransaction(Options options) {
        Spring spring = options.mayEndInTransaction() ? null : Spring.find();
        return spring != null && spring.isInWritingTransaction() ? spring : null;
    }

    /** The transaction of a test is one that the program will not have in production. {@code refusal} can be null. */
    private static void refuseCommit(InvalidRequestException refusal) {
        if (refusal != null && !SpringStack.isEndingTest()) {
            throw refusal;
        }
    }

    private static InvalidRequestException lockRefusal(String name, String outcome) {
        return new InvalidRequestException("the lock " + name + " ends before Spring commits the open transaction, so "
                + "the next holder would read the old rows, and " + outcome + "; take the lock in a method without "
                + "@Transactional and begin the transaction inside it, or on PostgreSQL, write TransactionLock.of(\""
                + name + "\").take(dataSource, options); " + UNLESS_NO_ROWS);
    }

    private static InvalidRequestException onceRefusal(String key, String outcome) {
        return new InvalidRequestException("once stores the result of " + key + " before Spring commits the open "
                + "transaction, so it would outlast a rollback, and " + outcome + "; call once from a method without "
                + "@Transactional, and begin the transaction in its work; " + UNLESS_NO_ROWS);
    }
}
