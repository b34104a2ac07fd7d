package fencepost;

import fencepost.jdbc.Framework;
import fencepost.jdbc.Jdbc;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLWarning;
import java.sql.Statement;
import java.util.List;
import java.util.Map;

// # Design
//
// The server rolls back to the innermost savepoint of a name. If ours is gone or was never set, a shared name would
// find that of an enclosing call, and undo its work. So each depth has a name, and a release follows every rollback.
// Rejected: a name for each call, which would add a prepared statement and a row of pg_stat_statements each time.

/** The savepoint of one call. It is set and ended in the same requests as the call's statements. */
final class Savepoint {
    private final Connection connection;
    /** The proxy of a transaction that has timed out creates no statements, but its work must still be undone. */
    private final Connection direct;
    private final String name;
    private boolean isSet;

    Savepoint(Connection connection, int depth) {
        this.connection = connection;
        this.direct = Jdbc.identityOf(connection) instanceof Connection own ? own : connection;
        this.name = "SAVEPOINT fencepost_once_" + depth;
    }

    /** Sets the savepoint, and runs the statement inside it. */
    Map<String, String> setBefore(String statement, List<?> values) throws SQLException {
        try {
            Map<String, String> reply = Jdbc.query(connection, name + "; " + statement, values);
            isSet = true;
            return reply;
        } catch (SQLException error) {
            isSet = !Jdbc.has(error, "25P02") && !hasRecovered();
            throw error;
        }
    }

    /** Runs the statement, and keeps what was done since the savepoint. */
    Map<String, String> releaseAfter(String statement, List<?> values) throws SQLException {
        if (Jdbc.autosaveOf(direct).equals("ALWAYS")) {
            // One request would also end the driver's savepoint, whose cleanup would then abort the transaction unseen.
            Map<String, String> reply = Jdbc.query(connection, statement, values);
            release();
            return reply;
        }
        Map<String, String> reply = Jdbc.query(connection, statement + "; RELEASE " + name, values);
        isSet = false;
        return reply;
    }

    /** Keeps what was done since the savepoint. */
    void release() throws SQLException {
        send("RELEASE " + name);
        isSet = false;
    }

    /** Runs a statement whose failure must not fail the transaction. It throws only if that has happened anyway. */
    void attempt(String statement, String consequence) throws SQLException {
        try {
            SQLWarning warning = send(name + "; " + statement + "; RELEASE " + name);
            if (warning != null) {
                Log.warn(warning.getMessage());
            }
        } catch (SQLException error) {
            if (!hasRecovered() && !undo(error, Framework.Memory.NONE)) {
                throw error;
            }
            Log.warn(consequence + ": " + Jdbc.messageOf(error));
        }
    }

    /** Ends the savepoint after a failure before the work. It rolls back only if the transaction is aborted. */
    void cancel(Throwable cause) {
        try {
            if (isSet && hasRecovered()) {
                release();
            }
        } catch (SQLException failure) {
            cause.addSuppressed(failure);
        }
        if (isSet) {
            undo(cause, Framework.Memory.NONE);
        }
    }

    /** Undoes what has followed the savepoint. If that fails, it returns false, and nothing can commit. */
    boolean undo(Throwable cause, Framework.Memory memory) {
        try {
            // Two requests, because with autosave, the driver puts a savepoint before a script, and that would fail.
            memory.rollBack(() -> send("ROLLBACK TO " + name));
            send("RELEASE " + name);
            return true;
        } catch (SQLException | InterruptedException | RuntimeException failure) {
            cause.addSuppressed(failure);
            forbidCommit();
            return false;
        }
    }

    /** With autosave, the driver may already have rolled a failed request back, including the savepoint that it set. */
    private boolean hasRecovered() throws SQLException {
        return !direct.isClosed() && Jdbc.isOpen(direct);
    }

    /**
     * A failed rollback aborts the transaction, but with autosave, the driver revives it. Newer versions do that only
     * when the next statement fails, which is why this tries twice.
     */
    private void forbidCommit() {
        for (int attempt = 0; attempt < 2; attempt++) {
            try {
                send(Jdbc.FORBID_COMMIT);
                return;
            } catch (SQLException | RuntimeException isAborted) {
                // If the transaction stays aborted, nothing can commit anyway.
            }
        }
    }

    /** Returns null without a warning. */
    private SQLWarning send(String script) throws SQLException {
        try (Statement statement = direct.createStatement()) {
            statement.execute(script);
            return statement.getWarnings();
        }
    }
}
