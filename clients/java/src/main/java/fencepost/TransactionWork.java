package fencepost;

import java.sql.Connection;
import java.sql.SQLException;

/** The work of {@link OnceKeys#transactionOnce}, which returns a {@code T} or throws an {@code E}. */
@FunctionalInterface
public interface TransactionWork<T, E extends Exception> {
    /**
     * Does the work in the caller's transaction, which it must not end. In Spring, your templates and repositories use
     * the same transaction. To undo the work, throw an exception.
     */
    T run(Connection transaction) throws E, SQLException, InterruptedException;
}
