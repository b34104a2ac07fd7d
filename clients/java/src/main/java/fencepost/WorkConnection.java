package fencepost;

import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;

/**
 * Keeps the work of {@code fenced} from ending its transaction, by giving it a proxy of the connection. The server
 * refuses a commit by itself, but not after a rollback, so the work could commit writes although its call fails.
 */
final class WorkConnection {
    private static final String INVALID_TRANSACTION_TERMINATION = "2D000";

    private final Connection connection;
    /** Null unless the work has tried to end the transaction. */
    private volatile SQLException refusal;

    WorkConnection(Connection connection) {
        this.connection = connection;
    }

    /** Runs the work. If that fails after a refusal, the refusal is the reason, however the work has wrapped it. */
    <T, E extends Exception> T run(FencedWork<T, E> work) throws E, SQLException, InterruptedException {
        Class<?>[] types = {Connection.class};
        try {
            return work.run((Connection) Proxy.newProxyInstance(getClass().getClassLoader(), types, this::invoke));
        } catch (Exception error) {
            if (refusal != null && !(error instanceof InterruptedException)) {
                throw aborted(error);
            }
            throw error;
        }
    }

    /** Throws if the work has swallowed a refusal. Call it last, since Spring's callbacks can use the proxy too. */
    void check() {
        if (refusal != null) {
            throw aborted(refusal);
        }
    }

    private Object invoke(Object proxy, Method method, Object[] arguments) throws Throwable {
        String name = method.getName();
        boolean endsTransaction = switch (name) {
            case "commit", "close" -> true;
            case "rollback" -> arguments == null; // or else it has a savepoint
            case "setAutoCommit" -> (Boolean) arguments[0];
            default -> false;
        };
        if (endsTransaction) {
            refusal = new SQLException("the fenced work has called " + name + " on its connection",
                    INVALID_TRANSACTION_TERMINATION);
            throw refusal;
        } else if (name.equals("equals")) {
            return proxy == arguments[0];
        } else if (name.equals("unwrap") && arguments[0] == Connection.class) {
            return proxy;
        }

        try {
            return method.invoke(connection, arguments);
        } catch (InvocationTargetException thrown) {
            throw thrown.getCause();
        }
    }

    private FencepostException aborted(Exception cause) {
        return new FencepostException("aborted", refusal.getMessage() + ", so nothing was committed; leave the end of "
                + "the transaction to fenced, and throw an exception to roll it back", cause);
    }
}
