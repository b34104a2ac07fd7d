package fencepost;

import java.sql.Connection;
import java.sql.SQLException;

/** The statements that {@link Options#setup} runs first in each transaction of {@link Fencepost#fenced}. */
@FunctionalInterface
public interface TransactionSetup {
    /** Sends the statements on this connection, and leaves its transaction open. */
    void run(Connection transaction) throws SQLException;
}
