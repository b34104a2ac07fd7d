import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import fencepost.FencedRow;
import fencepost.FencedWork;
import fencepost.Fencepost;
import fencepost.FencepostException;
import fencepost.InvalidRequestException;
import fencepost.Options;
import fencepost.TransactionLock;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.util.List;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.postgresql.PGConnection;
import org.postgresql.ds.PGSimpleDataSource;

/** Who may end a transaction on the connection of fenced. The table {@code cleaned} is not strict. */
final class FencedConnectionChecks {
    private static final List<FencedRow> ROWS = List.of(FencedRow.of("orders/1001", "orders").key("id", 1001));

    private final PGSimpleDataSource pool = new PGSimpleDataSource();
    private final Fencepost locks = Processes.openClient();

    private interface Use {
        void of(Connection connection) throws SQLException;
    }

    FencedConnectionChecks() {
        pool.setUrl("jdbc:" + System.getenv("DATABASE_URL"));
    }

    @Test
    void endings() throws Exception {
        abortsAndCommitsNothing(db -> {
            db.rollback();
            write(db);
            db.commit();
            return null;
        });
        List<Use> endings = List.of(Connection::commit, Connection::close,
                db -> db.setAutoCommit(true), db -> db.unwrap(Connection.class).commit());
        for (Use ending : endings) {
            abortsAndCommitsNothing(db -> {
                write(db);
                assertThrows(SQLException.class, () -> ending.of(db));
                return write(db);
            });
        }
        abortsAndCommitsNothing(db -> {
            assertThrows(SQLException.class, db::commit);
            throw new IllegalStateException("the work's own error");
        });
        String message = abortsAndCommitsNothing(db -> {
            assertThrows(SQLException.class, db::commit);
            db.close();
            return null;
        });
        assertTrue(message.contains("has called commit"), message);

        locks.fenced(pool, ROWS, Options.tryOnce(), db -> {
            db.setAutoCommit(false);
            Savepoint savepoint = db.setSavepoint();
            write(db);
            db.rollback(savepoint);
            assertTrue(db.unwrap(PGConnection.class).getBackendPID() > 0 && db.equals(db), "it is no usual connection");
            return write(db);
        });
        assertEquals(1, committedWrites());
    }

    @Test
    void rollbacks() throws Exception {
        assertThrows(ArithmeticException.class, () -> locks.fenced(pool, ROWS, Options.tryOnce(), db -> {
            try {
                return db.createStatement().execute("SELECT 1 / 0");
            } catch (SQLException error) {
                db.rollback();
                db.createStatement().execute("UPDATE orders SET total = 0");
                write(db);
                throw new ArithmeticException("the work's own error");
            }
        }));
        assertEquals(0, committedWrites());

        String message = abortsAndCommitsNothing(db -> {
            write(db);
            db.rollback();
            return write(db);
        });
        assertTrue(message.contains("has called rollback"), message);
        abortsAndCommitsNothing(db -> {
            db.rollback();
            write(db);
            return db.createStatement().execute("COMMIT");
        });
    }

    @Test
    void sharedConnection() throws Exception {
        TransactionLock lock = TransactionLock.of("a");
        Connection connection = pool.getConnection();
        DataSource shared = sharing(connection);
        connection.setAutoCommit(false);

        lock.take(connection, Options.tryOnce());
        assertThrows(InvalidRequestException.class, () -> locks.fenced(shared, ROWS, Options.tryOnce(), this::write));
        Connection rival = pool.getConnection();
        rival.setAutoCommit(false);
        assertEquals("busy", assertThrows(FencepostException.class, () -> lock.take(rival, Options.tryOnce())).code());
        connection.commit();

        // Neither what a pool sends to set up a connection, nor a lock of the session, is lost by a commit.
        connection.createStatement().execute("SELECT 1");
        locks.fenced(shared, ROWS, Options.tryOnce(), this::write);
        connection.createStatement().execute("SELECT pg_advisory_lock(7)");
        connection.commit();
        locks.fenced(shared, ROWS, Options.tryOnce(), this::write);
        assertEquals(2, committedWrites());
    }

    private String abortsAndCommitsNothing(FencedWork<?, RuntimeException> work) throws SQLException {
        Threads.Step call = () -> locks.fenced(pool, ROWS, Options.tryOnce(), work);
        FencepostException error = assertThrows(FencepostException.class, call::run);
        assertEquals(0, committedWrites());
        assertEquals("aborted", error.code());
        return error.getMessage();
    }

    private int write(Connection db) throws SQLException {
        return db.createStatement().executeUpdate("INSERT INTO cleaned VALUES (1)");
    }

    private int committedWrites() throws SQLException {
        try (Connection other = pool.getConnection()) {
            ResultSet count = other.createStatement().executeQuery("SELECT count(*) FROM cleaned");
            count.next();
            return count.getInt(1);
        }
    }

    @SuppressWarnings("serial")
    private static DataSource sharing(Connection connection) {
        InvocationHandler ignoreClose = (self, method, arguments) -> {
            try {
                return method.getName().equals("close") ? null : method.invoke(connection, arguments);
            } catch (InvocationTargetException thrown) {
                throw thrown.getCause();
            }
        };
        Class<?>[] types = {Connection.class};
        return new PGSimpleDataSource() {
            @Override
            public Connection getConnection() {
                return (Connection) Proxy.newProxyInstance(Shop.class.getClassLoader(), types, ignoreClose);
            }
        };
    }
}
