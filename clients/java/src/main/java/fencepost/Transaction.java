package fencepost;

import java.sql.Connection;
import java.sql.SQLException;

/** An open transaction of JDBC or Spring. Only {@link #commit} decides its outcome, so closing it never throws. */
interface Transaction extends AutoCloseable {
    /** The last statements of a transaction. They throw if it must not commit. */
    interface Checks {
        void run() throws SQLException, InterruptedException;
    }

    Connection connection();

    /**
     * Sends the writes that a framework has held back, runs the checks, and commits. Returns only if the transaction
     * has committed, and throws {@link CommitUnknownException} if it may have.
     */
    void commit(Checks checks) throws SQLException, InterruptedException;

    /** Rolls back unless it has committed, and gives the connection back. */
    @Override
    void close();
}
