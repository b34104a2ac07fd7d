package fencepost;

import fencepost.jdbc.Jdbc;
import fencepost.jdbc.Transaction;
import java.sql.Connection;
import java.sql.SQLException;

// # Design
//
// Work that has lost its lease can never commit, but its rows stay locked for as long as it is pending, which is for
// ever if it waits for itself. So the loss closes the socket, and the server rolls back. Every later use of that
// connection fails, so its pool discards it. Rejected: a rollback, which would wait for the work's statement, and leave
// the work a connection on which it could begin another transaction.

/** Closes the connection of a fenced transaction if its lease is lost. */
final class LossAbort implements AutoCloseable {
    private final HeldLocks held;
    private final Connection pooled;
    /** Another thread can close this one, whatever the pool's or the ORM's proxy allows. */
    private final Connection direct;
    /** Tomcat's pool would hand out the closed connection for ever, unless we tell it. Null with other pools. */
    private final Object tomcatEntry;
    private final Runnable listener = this::abort;
    /** The monitor guards it, so no abort is under way when the connection goes to its next user. */
    private boolean isArmed = true;

    /** Listens only for a loss from now on, so the caller must check the lease afterwards. */
    LossAbort(HeldLocks held, Transaction transaction) {
        this.held = held;
        this.pooled = transaction.connection();
        this.direct = Jdbc.identityOf(pooled) instanceof Connection own ? own : pooled;
        this.tomcatEntry = tomcatEntryOf(pooled);
        transaction.beforeEnd(this::disarm);
        held.leases().forEach(lease -> lease.lossListeners.add(listener));
    }

    synchronized void disarm() {
        isArmed = false;
    }

    @Override
    public void close() {
        disarm();
        held.leases().forEach(lease -> lease.lossListeners.remove(listener));
    }

    private synchronized void abort() {
        try {
            // Work that has reached the connection through a statement and closed it has returned it to the pool.
            if (isArmed && !pooled.isClosed()) {
                direct.abort(Runnable::run);
                if (tomcatEntry != null) {
                    tomcatEntry.getClass().getMethod("setDiscarded", boolean.class).invoke(tomcatEntry, true);
                }
            }
        } catch (ReflectiveOperationException error) {
            Log.warn("fenced has closed its connection after a loss, but Tomcat's pool may hand it out again; turn on "
                    + "the pool's testOnBorrow", error);
        } catch (SQLException | RuntimeException error) {
            Log.warn("fenced has lost its lease, but cannot close its connection, so its rows stay locked until the "
                    + "work ends", error);
        }
    }

    private static Object tomcatEntryOf(Connection pooled) {
        try {
            return pooled.unwrap(Class.forName("org.apache.tomcat.jdbc.pool.PooledConnection"));
        } catch (ClassNotFoundException | SQLException | RuntimeException anotherPool) {
            return null;
        }
    }
}
