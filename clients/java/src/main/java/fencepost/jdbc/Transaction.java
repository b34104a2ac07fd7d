package fencepost.jdbc;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;

/** An open transaction of JDBC or a framework. Only {@link #commit} decides its outcome, so closing never throws. */
public interface Transaction extends AutoCloseable {
    /** The first or last statements of a transaction. They throw if it must not go on. */
    interface Statements {
        /** Sends them. */
        void run() throws SQLException, InterruptedException;
    }

    /** Returns the connection on which it runs. */
    Connection connection();

    /** Runs the first statements, and closes the transaction if they fail. */
    default Transaction startWith(Statements first) throws SQLException, InterruptedException {
        try {
            first.run();
            return this;
        } catch (Throwable error) {
            close();
            throw error;
        }
    }

    /** Makes an ORM read these tables from the database. Call it when nobody else can change the work's rows. */
    default void bypassCache(List<String> tables) {}

    /** Runs {@code callback} before a framework ends the transaction, which can give the connection back at once. */
    default void beforeEnd(Runnable callback) {}

    /**
     * Sends the writes that a framework has held back, runs the checks, and commits. Returns only if the transaction
     * has committed, and throws {@code CommitUnknownException} if it may have.
     */
    void commit(Statements checks) throws SQLException, InterruptedException;

    /** Rolls back unless it has committed, and gives the connection back. */
    @Override
    void close();
}
