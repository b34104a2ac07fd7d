package fencepost.jdbc;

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
import java.util.stream.LongStream;
import java.util.stream.Stream;

/** Sends our own statements through the user's connection, and finds the server's errors below those of an ORM. */
public final class Jdbc {
    /** The server runs the query of such a cursor at the commit, which then fails. */
    public static final String FORBID_COMMIT = "DECLARE fencepost_failed CURSOR WITH HOLD FOR "
            + "SELECT pg_catalog.current_setting('the transaction has failed')";

    /** Causes can form a cycle. */
    private static final int MAX_CAUSES = 100;
    private static final String DRIVER_CONNECTION = "org.postgresql.PGConnection";
    private static final String HAS_WRITTEN_OR_LOCKED = "SELECT 1 WHERE pg_catalog.txid_current_if_assigned() IS NOT "
            + "NULL UNION ALL SELECT 1 FROM pg_catalog.pg_locks WHERE locktype OPERATOR(pg_catalog.=) 'advisory' "
            + "AND pid OPERATOR(pg_catalog.=) pg_catalog.pg_backend_pid()";

    private Jdbc() {}

    /** Returns how long the driver waits for a reply, after which it cancels the statement or closes the connection. */
    public static long timeoutMs(Connection connection) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            return LongStream.of(connection.getNetworkTimeout(), statement.getQueryTimeout() * 1000L)
                    .filter(limit -> limit > 0).min().orElse(Long.MAX_VALUE);
        }
    }

    /** Whether the driver knows that the server has no transaction open. */
    public static boolean isIdle(Connection connection) {
        return transactionState(connection).equals("IDLE");
    }

    /** Whether the driver knows that the server has a transaction open that has not failed. */
    public static boolean isOpen(Connection connection) {
        return transactionState(connection).equals("OPEN");
    }

    /** Returns pgjdbc's option autosave, such as NEVER. With another driver, the answer is empty. */
    public static String autosaveOf(Connection connection) {
        return askDriver(connection, DRIVER_CONNECTION, "getAutosave");
    }

    /**
     * A pool without auto-commit can leave a transaction open when it sets up a connection, and so can a listener that
     * reads. But one that has written or holds a transaction lock is the user's, so this leaves it, and returns false.
     */
    public static boolean endUnusedTransaction(Connection connection) throws SQLException {
        try {
            if (!isIdle(connection) && !query(connection, HAS_WRITTEN_OR_LOCKED, List.of()).isEmpty()) {
                return false;
            }
        } catch (SQLException error) {
            if (has(error, "25P02")) {
                return false;
            }
            throw error;
        }
        connection.commit(); // without a transaction, the driver sends nothing
        return true;
    }

    /** Returns the same object for all the proxies of one connection, if the driver is pgjdbc. */
    public static Object identityOf(Connection connection) {
        try {
            return connection.unwrap(Class.forName(DRIVER_CONNECTION));
        } catch (ClassNotFoundException | SQLException | RuntimeException anotherDriver) {
            return connection;
        }
    }

    /** Runs one or several statements in one request, and returns the last value of each column, as text. */
    public static Map<String, String> query(Connection connection, String script, Collection<?> values)
            throws SQLException {
        try (PreparedStatement statement = connection.prepareStatement(script)) {
            return execute(statement, values);
        }
    }

    /** Like {@link #query}, for a statement that the caller has prepared. */
    public static Map<String, String> execute(PreparedStatement statement, Collection<?> values) throws SQLException {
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

    /** Returns the error with this SQLSTATE among {@code error} and its causes. */
    public static Optional<SQLException> find(Throwable error, String state) {
        return withStates(error).filter(each -> each.getSQLState().equals(state)).findFirst();
    }

    /** Whether {@code error} or one of its causes has one of these SQLSTATEs. */
    public static boolean has(Throwable error, String... states) {
        return withStates(error).map(SQLException::getSQLState).anyMatch(List.of(states)::contains);
    }

    /** Returns the server's message, without the severity and the details that the driver adds. */
    public static String messageOf(SQLException error) {
        return fieldOf(error, "getMessage").orElse(String.valueOf(error.getMessage()).split("\n")[0]);
    }

    /** Calls a getter of pgjdbc's ServerErrorMessage. The result is empty with another driver, or without the field. */
    public static Optional<String> fieldOf(SQLException error, String getter) {
        // The error of a batch has the server's as its cause.
        return withStates(error).flatMap(each -> {
            try {
                Object fields = each.getClass().getMethod("getServerErrorMessage").invoke(each);
                return Stream.ofNullable(fields == null ? null : fields.getClass().getMethod(getter).invoke(fields));
            } catch (ReflectiveOperationException notFromServer) {
                return Stream.empty();
            }
        }).map(String::valueOf).findFirst();
    }

    /** Whether the server has refused a commit, which is then certainly rolled back. */
    public static boolean isRefusal(Throwable error) {
        return withStates(error).findAny().isPresent() && !endsSession(error);
    }

    /** Whether the connection broke, or the server or a pooler ended the session, which can follow a commit. */
    public static boolean endsSession(Throwable error) {
        return withStates(error).anyMatch(each -> each.getSQLState().matches("(08|53|57P|58|XX).*"));
    }

    /** Neither JDBC nor the driver's public interface tells this. Without it, a call only needs more requests. */
    private static String transactionState(Connection connection) {
        return askDriver(connection, "org.postgresql.core.BaseConnection", "getTransactionState");
    }

    private static String askDriver(Connection connection, String typeName, String getter) {
        try {
            Class<?> type = Class.forName(typeName);
            return String.valueOf(type.getMethod(getter).invoke(connection.unwrap(type)));
        } catch (ReflectiveOperationException | SQLException | RuntimeException anotherDriver) {
            return "";
        }
    }

    private static Stream<SQLException> withStates(Throwable error) {
        return Stream.iterate(error, each -> each != null, Throwable::getCause)
                .limit(MAX_CAUSES)
                .filter(each -> each instanceof SQLException failure && failure.getSQLState() != null)
                .map(SQLException.class::cast);
    }
}
