package fencepost;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Types;
import java.util.ArrayList;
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
import java.util.stream.Stream;

/** Sends our own statements through the user's connection, and finds the server's errors below those of an ORM. */
final class Jdbc {
    /** Causes can form a cycle. */
    private static final int MAX_CAUSES = 100;
    private static final long CHECK_INTERRUPT_MS = 250;

    private Jdbc() {}

    static void requirePostgres(Connection connection, String what) throws SQLException {
        String product = connection.getMetaData().getDatabaseProductName();
        if (!product.equals("PostgreSQL")) {
            throw FencepostException.of("unsupported", what + " needs PostgreSQL, but this connection is to " + product
                    + "; take a lock, and send the statements of docs/guides/fence-a-resource.md yourself");
        }
    }

    /** Runs one or several statements in one request, and returns the rows of the last that has any, as text. */
    static List<Map<String, String>> query(Connection connection, String script, Collection<?> values)
            throws SQLException {
        try (PreparedStatement statement = connection.prepareStatement(script)) {
            return execute(statement, values);
        }
    }

    /** Like {@link #query}, but an interrupt cancels the statement, which leaves its transaction failed. */
    static List<Map<String, String>> queryInterruptibly(Connection connection, String script, Collection<?> values)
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

    private static List<Map<String, String>> execute(PreparedStatement statement, Collection<?> values)
            throws SQLException {
        int place = 1;
        for (Object value : values) {
            if (value instanceof String) {
                statement.setObject(place++, value, Types.OTHER); // so that it also fits a uuid or an enum
            } else {
                statement.setObject(place++, value);
            }
        }

        List<Map<String, String>> rows = List.of();
        boolean hasRows = statement.execute();
        while (hasRows || statement.getUpdateCount() != -1) {
            rows = hasRows ? read(statement.getResultSet()) : rows;
            hasRows = statement.getMoreResults();
        }
        return rows;
    }

    /**
     * An interrupt would close a virtual thread's socket. The driver then sends no cancel, and the server doesn't
     * notice while it waits for a lock, so the statement would stay in the queue, and keep its transaction's locks.
     */
    private static List<Map<String, String>> executeOnAnotherThread(PreparedStatement statement, Collection<?> values)
            throws SQLException {
        Future<List<Map<String, String>>> reply = Background.submitForCaller(() -> execute(statement, values));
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

    private static List<Map<String, String>> read(ResultSet results) throws SQLException {
        List<Map<String, String>> rows = new ArrayList<>();
        while (results.next()) {
            Map<String, String> row = new HashMap<>();
            for (int column = 1; column <= results.getMetaData().getColumnCount(); column++) {
                row.put(results.getMetaData().getColumnLabel(column), results.getString(column));
            }
            rows.add(row);
        }
        return rows;
    }
}
