package fencepost;

import fencepost.jdbc.Jdbc;
import fencepost.jdbc.Transaction;
import java.sql.Connection;
import java.sql.SQLException;
import javax.sql.DataSource;

/** A transaction on a connection of its own from the user's pool. */
final class JdbcTransaction implements Transaction {
    private final Connection connection;
    private final boolean wasAutoCommit;

    private JdbcTransaction(Connection connection) throws SQLException {
        this.connection = connection;
        this.wasAutoCommit = connection.getAutoCommit();
    }

    static JdbcTransaction begin(DataSource pool) throws SQLException {
        Connection connection = pool.getConnection();
        try {
            requirePostgres(connection, "fenced");
            JdbcTransaction transaction = new JdbcTransaction(connection);
            if (transaction.wasAutoCommit) {
                connection.setAutoCommit(false);
            } else if (!Jdbc.endUnusedTransaction(connection)) {
                throw insideTransaction();
            }
            return transaction;
        } catch (SQLException | RuntimeException error) {
            try (connection) {
                throw error;
            }
        }
    }

    static void requirePostgres(Connection connection, String what) throws SQLException {
        requirePostgres(connection, what,
                "take a lock, and send the statements of docs/guides/fence-a-resource.md yourself");
    }

    static void requirePostgres(Connection connection, String what, String otherwise) throws SQLException {
        String product = connection.getMetaData().getDatabaseProductName();
        if (!product.equals("PostgreSQL")) {
            throw FencepostException.of("unsupported", what + " needs PostgreSQL, but this connection is to " + product
                    + "; " + otherwise);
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
}
