package fencepost;

import java.sql.Connection;
import java.sql.SQLException;

/** The work of a fenced transaction, which returns a {@code T} or throws an {@code E}. */
@FunctionalInterface
public interface FencedWork<T, E extends Exception> {
    /** Does the work on this connection, and leaves it open. In Spring, your templates and repositories use it too. */
    T run(Connection transaction) throws E, SQLException, InterruptedException;
}
