package fencepost.spring;

import fencepost.jdbc.Framework;
import java.sql.Connection;
import java.sql.SQLException;
import javax.sql.DataSource;

/** Answers the client's questions from the transaction that Spring has bound to this thread. */
public final class SpringFramework implements Framework {
    private final Client client;

    /** It looks for Spring at each call, since that depends on the thread's class loader. */
    public SpringFramework(Client client) {
        this.client = client;
    }

    @Override
    public boolean isInTransaction() {
        Spring spring = Spring.find(client);
        return spring != null && spring.isInTransaction() && !spring.hasTransactionEnded();
    }

    /** Spring doesn't know what a transaction has written, so this counts each one that can write. */
    @Override
    public boolean hasUncommittedWrites(String lock) {
        Spring spring = Spring.find(client);
        // The transaction of a test is one that the program will not have in production.
        if (spring == null || !spring.isInWritingTransaction() || spring.isInTestTransaction()) {
            return false;
        }
        // In afterCommit, the writes are committed, unless the callback has begun another transaction by hand. One
        // without callbacks must be such a newer one. One with callbacks shows itself only by running beforeCommit.
        if (SpringStack.isInAfterCommit(client) && !spring.synchronizations().isEmpty()) {
            spring.synchronize("beforeCommit", unused -> client.warn(lock + " was used in a transaction that a "
                    + "callback has begun by hand, and must outlast its commit; use a TransactionTemplate", null));
            return false;
        }
        return true;
    }

    @Override
    public boolean isCompleting() {
        return SpringStack.isInBeforeCompletion(client) && !Spring.find(client).synchronizations().isEmpty();
    }

    @Override
    public void watch(Listener listener) {
        Spring spring = Spring.find(client);
        spring.synchronize("beforeCommit", unused -> listener.beforeCommit());
        spring.synchronize("beforeCompletion", unused -> listener.beforeCompletion());
        spring.synchronize("afterCompletion", unused -> listener.afterCompletion());
    }

    @Override
    public Connection connectionOf(DataSource pool) throws SQLException {
        Spring spring = Spring.findWithJdbc(client, pool);
        if (spring == null || !spring.isInTransaction()) {
            return null;
        }
        Object view = spring.create("jdbc.datasource.TransactionAwareDataSourceProxy", DataSource.class, pool);
        Connection connection = ((DataSource) view).getConnection();
        try {
            if (connection.getAutoCommit()) {
                throw spring.invalid("Spring's open transaction is not on this DataSource, so the call has done "
                        + "nothing; pass the transaction manager's DataSource, or name this one's manager in "
                        + "@Transactional");
            }
            return connection;
        } catch (SQLException | RuntimeException error) {
            try (connection) {
                throw error;
            }
        }
    }

    @Override
    public Memory memoryOf(Connection connection) {
        Spring spring = Spring.findWithJdbc(client, connection);
        return spring == null || !spring.isInTransaction() ? Memory.NONE : SpringSavepoint.of(spring, connection);
    }

    @Override
    public Manager managerOf(DataSource pool) {
        Spring spring = Spring.findWithJdbc(client, pool);
        return spring == null ? null : new SpringManager(spring, spring.newManager(pool));
    }

    /** Returns null unless {@code manager} is a PlatformTransactionManager. */
    public Manager wrap(Object manager) {
        Spring spring = Spring.findWithJdbc(client, manager);
        boolean isManager = spring != null && spring.type(Spring.MANAGER).isInstance(manager);
        return isManager ? new SpringManager(spring, manager) : null;
    }
}
