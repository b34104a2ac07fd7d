package fencepost;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;

/** An open transaction of JDBC or Spring. Only {@link #commit} decides its outcome, so closing it never throws. */
interface Transaction extends AutoCloseable {
    /** The first or last statements of a transaction. They throw if it must not go on. */
    interface Statements {
        void run() throws SQLException, InterruptedException;
    }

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

    /** Makes an ORM read these rows from the database. Call it after the advance, when nobody else can change them. */
    default void bypassCache(List<FencedRow> rows) {}

    /**
     * Sends the writes that a framework has held back, runs the checks, and commits. Returns only if the transaction
     * has committed, and throws {@link CommitUnknownException} if it may have.
     */
    void commit(Statements checks) throws SQLException, InterruptedException;

    /** Rolls back unless it has committed, and gives the connection back. */
    @Override
    void close();
}
