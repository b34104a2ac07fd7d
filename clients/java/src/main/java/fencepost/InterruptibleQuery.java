package fencepost;

import fencepost.jdbc.Jdbc;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.util.Collection;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicBoolean;

/** Sends a statement that may wait for a lock, and cancels it at an interrupt, which leaves its transaction failed. */
final class InterruptibleQuery {
    private static final long CHECK_INTERRUPT_MS = 250;

    private InterruptibleQuery() {}

    /** Returns what {@link Jdbc#query} does. */
    static Map<String, String> run(Connection connection, String script, Collection<?> values)
            throws SQLException, InterruptedException {
        AtomicBoolean isDone = new AtomicBoolean();
        try (PreparedStatement statement = connection.prepareStatement(script)) {
            if (Background.isVirtual(Thread.currentThread())) {
                return executeOnAnotherThread(statement, values);
            }
            cancelAtInterrupt(statement, Thread.currentThread(), isDone);
            return Jdbc.execute(statement, values);
        } catch (SQLException error) {
            if (Thread.interrupted()) {
                throw (InterruptedException) new InterruptedException().initCause(error);
            }
            throw error;
        } finally {
            isDone.set(true);
        }
    }

    /**
     * An interrupt would close a virtual thread's socket. The driver then sends no cancel, and the server doesn't
     * notice while it waits for a lock, so the statement would stay in the queue, and keep its transaction's locks.
     */
    private static Map<String, String> executeOnAnotherThread(PreparedStatement statement, Collection<?> values)
            throws SQLException {
        Future<Map<String, String>> reply = Background.submitForCaller(() -> Jdbc.execute(statement, values));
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
}
