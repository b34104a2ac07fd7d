package fencepost.spring;

import fencepost.jdbc.Framework;
import fencepost.jdbc.Jdbc;
import fencepost.jdbc.Transaction;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import javax.sql.DataSource;

/** Begins and commits the transactions of {@code fenced} through a PlatformTransactionManager. */
final class SpringManager implements Framework.Manager {
    // The statuses of TransactionSynchronization.
    private static final int COMMITTED = 0;
    private static final int ROLLED_BACK = 1;
    private static final int UNKNOWN = 2;
    /** The number of callbacks that fenced always registers. Any further callback is the program's. */
    private static final int OWN_CALLBACKS = 3;

    private final DataSource pool;
    private final Spring spring;
    private final Object manager;

    SpringManager(Spring spring, Object manager) {
        this.spring = spring;
        this.manager = manager;
        this.pool = (DataSource) spring.call(manager.getClass(), manager, "getDataSource");
        if (pool == null) {
            throw spring.invalid("the transaction manager has no DataSource; call its setDataSource");
        }
    }

    @Override
    public DataSource pool() {
        return pool;
    }

    @Override
    public boolean isInTransaction() {
        return spring.isInTransaction() && !spring.hasTransactionEnded()
                && spring.isOfTransaction(spring.resourceOf(pool));
    }

    @Override
    public boolean hasConnection() {
        return spring.resourceOf(pool) != null;
    }

    @Override
    public void releaseConnections() {
        // In a listener, the program may still have the connection of the transaction that has ended.
        boolean isInUse =
                hasConnection() && (Boolean) spring.call(Spring.CONNECTION_HOLDER, spring.resourceOf(pool), "isOpen");
        if (!isInUse && !spring.hasChangedConnection()) {
            EntityManagers.releaseConnections(spring);
        }
    }

    @Override
    public Transaction begin() {
        Open transaction = new Open();
        try {
            transaction.begin();
            return transaction;
        } catch (RuntimeException | Error error) {
            transaction.close();
            throw error;
        }
    }

    /**
     * In a listener after a commit of JDBC's manager, returns the connection that it keeps until all listeners have
     * returned. Enough listeners that each needed another would wait for each other. Returns null if there is none.
     */
    private Connection connectionOfEndedTransaction(Object resource) {
        if (!spring.type(Spring.CONNECTION_HOLDER).isInstance(resource) || spring.hasChangedConnection()) {
            return null;
        }
        try {
            if (!spring.isManaged(resource)) {
                return null;
            }
            Connection connection = (Connection) spring.call(Spring.CONNECTION_HOLDER, resource, "getConnection");
            return !connection.isReadOnly() && Jdbc.endUnusedTransaction(connection) ? connection : null;
        } catch (ReflectiveOperationException | SQLException unusable) {
            return null;
        }
    }

    private final class Open implements Transaction {
        private final Object factory = spring.call(manager.getClass(), manager, "getResourceFactory");
        /** The EntityManager of the web request, or the holder of an ended transaction, while the work has another. */
        private Object suspended;
        private Object status;
        private Connection connection;
        private boolean hasPassedChecks;
        /** Why the checks have failed. Spring cannot pass a checked exception on, and may replace any other. */
        private Exception failure;
        private int completion = UNKNOWN;

        void begin() {
            // With open-in-view, JPA would give the work the entities that the request has read before the lock.
            // Spring itself sets a resource aside that belongs to some other scope.
            Object resource = spring.resourceOf(factory);
            Connection idle = connectionOfEndedTransaction(resource);
            String holder = "transaction.support.ResourceHolderSupport";
            if (idle != null
                    || resource != null && !(Boolean) spring.call(holder, resource, "isSynchronizedWithTransaction")) {
                suspended = spring.call(Spring.THREAD, null, "unbindResource", factory);
            }
            if (idle != null) {
                spring.call(Spring.THREAD, null, "bindResource", factory,
                        spring.create(Spring.CONNECTION_HOLDER, Connection.class, idle));
            }

            // In a listener after a commit, the default would join the transaction that has ended, and never commit.
            status = spring.call(Spring.MANAGER, manager, "getTransaction", spring.requiresNew());
            if (spring.resourceOf(pool) == null) {
                throw spring.invalid("the transaction manager does not share its JDBC connection, so the "
                        + "work has not run; give the EntityManagerFactory the JpaVendorAdapter of your provider");
            }
            connection = (Connection) spring.call(Spring.CONNECTIONS, null, "getConnection", pool);
        }

        @Override
        public void bypassCache(List<String> tables) {
            EntityManagers.bypassCache(spring, spring.resourceOf(factory), tables);
        }

        @Override
        public Connection connection() {
            return connection;
        }

        @Override
        public void beforeEnd(Runnable callback) {
            spring.synchronize("beforeCompletion", unused -> callback.run());
        }

        @Override
        public void commit(Statements checks) throws SQLException, InterruptedException {
            refuseRollbackOnly();
            // The program's own callbacks before the commit can still write or fail, so the checks must follow them.
            spring.synchronize("beforeCommit", unused -> {
                runChecks(checks);
                List<?> callbacks = spring.synchronizations();
                spring.synchronize("beforeCompletion", none -> {
                    if (callbacks.size() > OWN_CALLBACKS) {
                        refuseFailedTransaction();
                    }
                    // Otherwise Spring would give it to a listener, even after Hibernate has released it.
                    spring.call(Spring.CONNECTIONS, null, "releaseConnection", connection, pool);
                });
            });
            spring.synchronize("afterCompletion", outcome -> completion = (Integer) outcome[0]);
            try {
                spring.call(Spring.MANAGER, manager, "commit", status);
                if (failure != null) {
                    // Spring can return normally after refuseFailedTransaction. The catch below throws `failure`.
                    throw new IllegalStateException("the fenced transaction was rolled back", failure);
                }
            } catch (RuntimeException error) {
                if (failure instanceof SQLException checked) {
                    throw checked;
                } else if (failure instanceof InterruptedException checked) {
                    throw checked;
                } else if (!hasPassedChecks) {
                    throw failure instanceof RuntimeException unchecked ? unchecked : error;
                }
                if (completion == COMMITTED) {
                    spring.client.warn("a fenced transaction has committed, but a callback after the commit has "
                            + "failed", error);
                    return;
                }
                // With JPA, Spring also reports a rollback if the connection broke during the commit.
                boolean isRolledBack = Jdbc.isRefusal(error) || completion == ROLLED_BACK && !Jdbc.endsSession(error);
                throw isRolledBack ? error : spring.client.commitUnknown(error);
            }
        }

        private void runChecks(Statements checks) {
            try {
                spring.call(Spring.STATUS, status, "flush");
                checks.run();
                refuseRollbackOnly();
                hasPassedChecks = true;
            } catch (SQLException | InterruptedException | RuntimeException error) {
                failure = error;
                throw new IllegalStateException("the fenced transaction must not commit", error);
            }
        }

        /**
         * Spring only logs the error of a beforeCompletion callback, and the server answers the COMMIT of a failed
         * transaction with a silent rollback. So this makes the commit fail, and no afterCommit callback runs.
         */
        private void refuseFailedTransaction() {
            try {
                Jdbc.query(connection, "SELECT 1", List.of());
            } catch (SQLException error) {
                hasPassedChecks = false;
                failure = !Jdbc.has(error, "25P02") ? error : spring.aborted("a statement of a "
                        + "beforeCompletion callback has failed, so nothing was committed; see Spring's log", error);
                try {
                    Jdbc.query(connection, "ROLLBACK; BEGIN; " + Jdbc.FORBID_COMMIT, List.of());
                } catch (SQLException isBroken) {
                    failure.addSuppressed(isBroken);
                }
            }
        }

        /** Spring would roll back without a word, or with an exception that looks like that of a failed commit. */
        private void refuseRollbackOnly() {
            if ((Boolean) spring.call(Spring.STATUS, status, "isRollbackOnly")) {
                throw spring.aborted("the transaction is marked as rollback-only, so nothing was committed; let "
                        + "the exceptions of JPA and of @Transactional methods pass through the work", null);
            }
        }

        @Override
        public void close() {
            try {
                if (status != null && !(Boolean) spring.call(Spring.STATUS, status, "isCompleted")) {
                    spring.call(Spring.MANAGER, manager, "rollback", status);
                }
            } catch (RuntimeException isBroken) {
                // The server rolls back when a connection ends, and the caller needs the error of the work.
            } finally {
                if (suspended != null) {
                    spring.call(Spring.THREAD, null, "unbindResourceIfPossible", factory);
                    spring.call(Spring.THREAD, null, "bindResource", factory, suspended);
                }
            }
        }
    }
}
