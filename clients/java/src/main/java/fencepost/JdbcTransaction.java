package fencepost;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import javax.sql.DataSource;

/** A transaction on a connection of its own from the user's pool. */
final class JdbcTransaction implements Transaction {
    private static final String HAS_WRITTEN_OR_LOCKED = "SELECT 1 WHERE pg_catalog.txid_current_if_assigned() IS NOT "
            + "NULL UNION ALL SELECT 1 FROM pg_catalog.pg_locks WHERE locktype OPERATOR(pg_catalog.=) 'advisory' "
            + "AND pid OPERATOR(pg_catalog.=) pg_catalog.pg_backend_pid()";

    private final Connection connection;
    private final boolean wasAutoCommit;

    private JdbcTransaction(Connection connection) throws SQLException {
        this.connection = connection;
        this.wasAutoCommit = connection.getAutoCommit();
    }

    static JdbcTransaction begin(DataSource pool) throws SQLException {
        Connection connection = pool.getConnection();
        try {
            Jdbc.requirePostgres(connection, "fenced");
            JdbcTransaction transaction = new JdbcTransaction(connection);
            if (transaction.wasAutoCommit) {
                connection.setAutoCommit(false);
            } else if (!endUnusedTransaction(connection)) {
                throw insideTransaction();
            }
            return transaction;
        } catch (SQLException | RuntimeException error) {
            try (connection) {
                throw error;
            }
        }
    }

    static InvalidRequestException insideTransaction() {
        return new InvalidRequestException("a transaction is already open, and the lock would end before it, so the "
                + "work has not run; call fenced outside it, as from a method without @Transactional, and move the "
                + "statements of that transaction into the work");
    }

    @Override
    public Connection connection() {
        return connection;
    }

    @Override
    public void commit(Statements checks) throws SQLException, InterruptedException {
        checks.run();
        try {
            connection.commit();
        } catch (SQLException | RuntimeException error) {
            if (Jdbc.isRefusal(error)) {
                throw error;
            }
            throw new CommitUnknownException(error);
        }
    }

    @Override
    public void close() {
        try (connection) {
            connection.rollback(); // after a commit, the driver sends nothing
            connection.setAutoCommit(wasAutoCommit);
        } catch (SQLException | RuntimeException isBroken) {
            // The server rolls back when a connection ends, and the caller needs the outcome rather than this error.
        }
    }

    /**
     * A pool without auto-commit can leave a transaction open when it sets up a connection, and so can a listener that
     * reads. But one that has written or holds a transaction lock is the user's, so this leaves it, and returns false.
     */
    static boolean endUnusedTransaction(Connection connection) throws SQLException {
        try {
            if (!Jdbc.isIdle(connection) && !Jdbc.query(connection, HAS_WRITTEN_OR_LOCKED, List.of()).isEmpty()) {
                return false;
            }
        } catch (SQLException error) {
            if (Jdbc.has(error, "25P02")) {
                return false;
            }
            throw error;
        }
        connection.commit(); // without a transaction, the driver sends nothing
        return true;
    }
}
