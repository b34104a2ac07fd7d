package fencepost;

import java.sql.Connection;
import java.sql.SQLException;

/** The work of a fenced transaction, which returns a {@code T} or throws an {@code E}. */
@FunctionalInterface
public interface FencedWork<T, E extends Exception> {
    /**
     * Does the work on this connection. In Spring, your templates and repositories use the same transaction. To roll it
     * back, throw an exception, because {@code commit}, {@code close} and {@code setAutoCommit(true)} are refused, and
     * make the call fail with the code {@code aborted}. After a {@code rollback} without a savepoint, nothing is
     * committed either, and the call fails with your own exception, or with that code if you return normally.
     */
    T run(Connection transaction) throws E, SQLException, InterruptedException;
}
