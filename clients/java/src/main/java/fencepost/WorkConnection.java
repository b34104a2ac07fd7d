package fencepost;

import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;

/**
 * Keeps the work of {@code fenced} from ending its transaction, by giving it a proxy of the connection. The server
 * refuses a commit by itself, but not after a rollback, so the work could commit writes although its call fails.
 *
 * <p>A rollback does pass, because helpers call it just before they throw their own error. Whatever follows it runs in
 * a new transaction that cannot commit.
 */
final class WorkConnection {
    private static final String INVALID_TRANSACTION_TERMINATION = "2D000";

    private final Connection connection;
    private final FencedSteps steps;
    /** The first call that was refused, or null. Later ones mostly come from cleaning up after it. */
    private volatile SQLException refusal;
    private volatile boolean hasRolledBack;

    WorkConnection(Connection connection, FencedSteps steps) {
        this.connection = connection;
        this.steps = steps;
    }

    /** Runs the work. If that fails after a refusal, the refusal is the reason, however the work has wrapped it. */
    <T, E extends Exception> T run(FencedWork<T, E> work) throws E, SQLException, InterruptedException {
        Class<?>[] types = {Connection.class};
        try {
            return work.run((Connection) Proxy.newProxyInstance(getClass().getClassLoader(), types, this::invoke));
        } catch (Exception error) {
            if (refusal != null && !(error instanceof InterruptedException)) {
                throw aborted(refusal.getMessage(), error);
            }
            throw error;
        }
    }

    /** Throws after a refusal or a rollback. Call it last, since Spring's callbacks can use the proxy too. */
    void check() {
        if (refusal != null) {
            throw aborted(refusal.getMessage(), refusal);
        } else if (hasRolledBack) {
            throw aborted(describe("rollback"), null);
        }
    }

    private Object invoke(Object proxy, Method method, Object[] arguments) throws Throwable {
        String name = method.getName();
        boolean endsTransaction = switch (name) {
            case "commit", "close" -> true;
            case "setAutoCommit" -> (Boolean) arguments[0];
            default -> false;
        };
        if (endsTransaction) {
            SQLException error = new SQLException(describe(name), INVALID_TRANSACTION_TERMINATION);
            refusal = refusal == null ? error : refusal;
            throw error;
        } else if (name.equals("rollback") && arguments == null) { // or else it has a savepoint
            hasRolledBack = true;
            connection.rollback();
            steps.beginWork(connection);
            return null;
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

    private static String describe(String method) {
        return "the fenced work has called " + method + " on its connection";
    }

    private static FencepostException aborted(String reason, Exception cause) {
        return new FencepostException("aborted", reason + ", so nothing was committed; leave the end of "
                + "the transaction to fenced, and throw an exception to roll it back", cause);
    }
}
