package fencepost;

import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.sql.Types;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.LongStream;
import java.util.stream.Stream;

/** Sends our own statements through the user's connection, and finds the server's errors below those of an ORM. */
final class Jdbc {
    /** The server runs the query of such a cursor at the commit, which then fails. */
    static final String FORBID_COMMIT = "DECLARE fencepost_failed CURSOR WITH HOLD FOR "
            + "SELECT pg_catalog.current_setting('the transaction has failed')";

    /** Causes can form a cycle. */
    private static final int MAX_CAUSES = 100;
    private static final long CHECK_INTERRUPT_MS = 250;
    private static final String DRIVER_CONNECTION = "org.postgresql.core.BaseConnection";

    private Jdbc() {}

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

    /** Returns how long the driver waits for a reply, after which it cancels the statement or closes the connection. */
    static long timeoutMs(Connection connection) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            return LongStream.of(connection.getNetworkTimeout(), statement.getQueryTimeout() * 1000L)
                    .filter(limit -> limit > 0).min().orElse(Long.MAX_VALUE);
        }
    }

    /** Whether the driver knows that the server has no transaction open. JDBC itself has no method for that. */
    static boolean isIdle(Connection connection) {
        return askDriver(connection, "getTransactionState").equals("IDLE");
    }

    /** Calls a getter of pgjdbc's connection. With another driver, the answer is empty. */
    static String askDriver(Connection connection, String getter) {
        try {
            Class<?> type = Class.forName(DRIVER_CONNECTION);
            return String.valueOf(type.getMethod(getter).invoke(connection.unwrap(type)));
        } catch (ReflectiveOperationException | SQLException | RuntimeException anotherDriver) {
            return "";
        }
    }

    /** Returns the same object for all the proxies of one connection, if the driver is pgjdbc. */
    static Object identityOf(Connection connection) {
        try {
            return connection.unwrap(Class.forName(DRIVER_CONNECTION));
        } catch (ClassNotFoundException | SQLException | RuntimeException anotherDriver) {
            return connection;
        }
    }

    /** Runs one or several statements in one request, and returns the last value of each column, as text. */
    static Map<String, String> query(Connection connection, String script, Collection<?> values) throws SQLException {
        try (PreparedStatement statement = connection.prepareStatement(script)) {
            return execute(statement, values);
        }
    }

    /** Like {@link #query}, but an interrupt cancels the statement, which leaves its transaction failed. */
    static Map<String, String> queryInterruptibly(Connection connection, String script, Collection<?> values)
            throws SQLException, InterruptedException {
        AtomicBoolean isDone = new AtomicBoolean();
        try (PreparedStatement statement = connection.prepareStatement(script)) {
            if (Background.isVirtual(Thread.currentThread())) {
                return executeOnAnotherThread(statement, values);
            }
            cancelAtInterrupt(statement, Thread.currentThread(), isDone);
            return execute(statement, values);
        } catch (SQLException error) {
            if (Thread.interrupted()) {
                throw (InterruptedException) new InterruptedException().initCause(error);
            }
            throw error;
        } finally {
            isDone.set(true);
        }
    }

    /** Returns the error with this SQLSTATE among {@code error} and its causes. */
    static Optional<SQLException> find(Throwable error, String state) {
        return withStates(error).filter(each -> each.getSQLState().equals(state)).findFirst();
    }

    static boolean has(Throwable error, String... states) {
        return withStates(error).map(SQLException::getSQLState).anyMatch(List.of(states)::contains);
    }

    /** The driver puts the severity before the server's message, and the details after it. */
    static String messageOf(SQLException error) {
        return String.valueOf(error.getMessage()).replaceFirst("(?s)^.*?ERROR: ", "").split("\n")[0];
    }

    /** Whether the server has refused a commit, which is then certainly rolled back. */
    static boolean isRefusal(Throwable error) {
        return withStates(error).findAny().isPresent() && !endsSession(error);
    }

    /** Whether the connection broke, or the server or a pooler ended the session, which can follow a commit. */
    static boolean endsSession(Throwable error) {
        return withStates(error).anyMatch(each -> each.getSQLState().matches("(08|53|57P|58|XX).*"));
    }

    private static Map<String, String> execute(PreparedStatement statement, Collection<?> values) throws SQLException {
        int place = 1;
        for (Object value : values) {
            statement.setObject(place++, value);
        }

        Map<String, String> columns = new HashMap<>();
        boolean hasRows = statement.execute();
        while (hasRows || statement.getUpdateCount() != -1) {
            ResultSet row = statement.getResultSet();
            if (hasRows && row.next()) {
                for (int column = 1; column <= row.getMetaData().getColumnCount(); column++) {
                    byte[] utf8 = row.getMetaData().getColumnType(column) == Types.BINARY ? row.getBytes(column) : null;
                    String text = utf8 == null ? row.getString(column) : new String(utf8, StandardCharsets.UTF_8);
                    columns.put(row.getMetaData().getColumnLabel(column), text);
                }
            }
            hasRows = statement.getMoreResults();
        }
        return columns;
    }

    /**
     * An interrupt would close a virtual thread's socket. The driver then sends no cancel, and the server doesn't
     * notice while it waits for a lock, so the statement would stay in the queue, and keep its transaction's locks.
     */
    private static Map<String, String> executeOnAnotherThread(PreparedStatement statement, Collection<?> values)
            throws SQLException {
        Future<Map<String, String>> reply = Background.submitForCaller(() -> execute(statement, values));
        boolean isInterrupted = false;
        try {
            while (true) {
                try {
                    return reply.get(CHECK_INTERRUPT_MS, TimeUnit.MILLISECONDS);
                } catch (InterruptedException | TimeoutException noReply) {
                    isInterrupted |= noReply instanceof InterruptedException;
                }
                if (isInterrupted) {
                    Background.execute(() -> cancel(statement)); // each time, as the statement may not have begun
                }
            }
        } catch (ExecutionException failed) {
            throw failed.getCause() instanceof SQLException error ? error : new SQLException(failed.getCause());
        } finally {
            if (isInterrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }

    /** A platform thread that waits for the driver ignores interrupts, so the timer looks for them. */
    private static void cancelAtInterrupt(PreparedStatement statement, Thread caller, AtomicBoolean isDone) {
        Background.schedule(CHECK_INTERRUPT_MS, () -> {
            if (isDone.get()) {
                return;
            }
            if (caller.isInterrupted()) {
                Background.execute(() -> cancel(statement));
            } else {
                cancelAtInterrupt(statement, caller, isDone);
            }
        });
    }

    private static void cancel(PreparedStatement statement) {
        try {
            statement.cancel();
        } catch (SQLException hasEnded) {
            // The caller has its reply, and finds the interrupt by itself.
        }
    }

    private static Stream<SQLException> withStates(Throwable error) {
        return Stream.iterate(error, each -> each != null, Throwable::getCause)
                .limit(MAX_CAUSES)
                .filter(each -> each instanceof SQLException failure && failure.getSQLState() != null)
                .map(SQLException.class::cast);
    }
}
