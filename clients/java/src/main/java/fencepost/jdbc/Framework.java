package fencepost.jdbc;

import java.sql.Connection;
import java.sql.SQLException;
import javax.sql.DataSource;

/**
 * All that the client asks of a framework that keeps a transaction for each thread. The first four methods tell it when
 * a lock may end, and the others let it work in such a transaction. A program without the framework has none.
 */
public interface Framework {
    /** Whether this thread has a transaction that is still to commit or roll back. */
    boolean isInTransaction();

    /** Whether it may have writes that {@code lock} must outlast. The name is only for a warning. */
    boolean hasUncommittedWrites(String lock);

    /** Whether the thread is in a callback that comes too late to stop the commit. */
    boolean isCompleting();

    /** Tells {@code listener} how the open transaction ends, after the callbacks that it has so far. */
    void watch(Listener listener);

    /** Returns the connection of the open transaction on this pool, which obeys its timeout, or null. Close it. */
    Connection connectionOf(DataSource pool) throws SQLException;

    /** Call it before a savepoint, since it sends the caller's own writes, which a failure must not undo. */
    Memory memoryOf(Connection connection);

    /** Returns null without the framework. With it, the work's own queries would otherwise use another connection. */
    Manager managerOf(DataSource pool);

    /** The steps in which a transaction ends. */
    interface Listener {
        /** An exception stops the commit. */
        void beforeCommit();

        /** The commit or the rollback comes next. */
        void beforeCompletion();

        /** The transaction has committed or rolled back. */
        void afterCompletion();
    }

    /** What a framework remembers of a transaction beside the database, as it was at a savepoint. */
    interface Memory {
        Memory NONE = new Memory() {};

        /** Sends the writes that the work has left to an ORM, so that their errors count as those of the work. */
        default void flush() {}

        /** {@code toSavepoint} rolls the database back. */
        default void rollBack(Transaction.Statements toSavepoint) throws SQLException, InterruptedException {
            toSavepoint.run();
        }
    }

    /** Begins transactions on one pool, which the program's own queries join. */
    interface Manager {
        /** Returns that pool. */
        DataSource pool();

        /** Whether this thread has a transaction on the pool that is still to commit or roll back. */
        boolean isInTransaction();

        /** Whether the framework has given this thread a connection of the pool. */
        boolean hasConnection();

        /** Gives back the connections that this thread keeps without using them. */
        void releaseConnections();

        /** Begins a new transaction, even in a callback of one that has ended. */
        Transaction begin();
    }

    /** What a framework's part needs of the client, which it cannot import. */
    interface Client {
        /** Returns the client's exception for this code. {@code cause} can be null. */
        RuntimeException error(String code, String message, Throwable cause);

        /** Returns the exception for a commit that may have taken effect. */
        RuntimeException commitUnknown(Throwable cause);

        /** Logs a warning. {@code cause} can be null. */
        void warn(String message, Throwable cause);

        /** Whether this frame runs work in a transaction that the client has begun. */
        boolean runsTransaction(StackWalker.StackFrame frame);
    }
}
