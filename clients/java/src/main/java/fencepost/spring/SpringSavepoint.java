package fencepost.spring;

import fencepost.jdbc.Framework;
import fencepost.jdbc.Jdbc;
import fencepost.jdbc.Transaction;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;

/**
 * What Spring remembers of a transaction beside the database: its callbacks, its entities, and whether it may commit. A
 * rollback to a savepoint leaves all that as it is, so the commit would still publish the events of failed work, and
 * write its entities.
 */
final class SpringSavepoint implements Framework.Memory {
    private static final String HOLDER = "transaction.support.ResourceHolderSupport";
    private static final int ROLLED_BACK = 1;

    private final Spring spring;
    private final Object holder;
    private final List<ManagedEntities> contexts = new ArrayList<>();
    private List<?> callbacks;
    private Collection<?> resources;
    private boolean wasRollbackOnly;

    private SpringSavepoint(Spring spring, Object holder) {
        this.spring = spring;
        this.holder = holder;
    }

    static Framework.Memory of(Spring spring, Connection connection) {
        Object holder = holderOf(spring, connection);
        if (holder == null) {
            return NONE;
        }
        if (!spring.isOfTransaction(holder) || spring.hasTransactionEnded()) {
            throw spring.invalid("Spring has no transaction on this DataSource that is still to commit, "
                    + "so the work has not run; begin one with the manager of this DataSource rather than JTA's, and "
                    + "in a listener, with the propagation REQUIRES_NEW");
        }

        SpringSavepoint savepoint = new SpringSavepoint(spring, holder);
        savepoint.resources = spring.resources();
        for (Object resource : savepoint.resources) {
            if (EntityManagers.isHolder(resource)) {
                ManagedEntities.of(spring, resource).ifPresent(savepoint.contexts::add);
            }
        }
        savepoint.callbacks = spring.synchronizations();
        savepoint.wasRollbackOnly = (Boolean) spring.call(HOLDER, holder, "isRollbackOnly");
        return savepoint;
    }

    @Override
    public void flush() {
        contexts.forEach(ManagedEntities::flush);
    }

    @Override
    public void rollBack(Transaction.Statements toSavepoint) throws SQLException, InterruptedException {
        // Until everything is undone, nothing may commit.
        spring.call(HOLDER, holder, "setRollbackOnly");
        try {
            toSavepoint.run();
            for (ManagedEntities context : contexts) {
                context.restore(toSavepoint);
            }
            dropCallbacksOfWork();
            // A @Transactional method in the work has set this too. Spring's own nested transactions reset it.
            if (!wasRollbackOnly) {
                resetRollbackOnly();
            }
        } catch (ReflectiveOperationException error) {
            contexts.forEach(ManagedEntities::forbidCommit);
            throw spring.unusable(error);
        } catch (SQLException | RuntimeException error) {
            contexts.forEach(ManagedEntities::forbidCommit);
            throw error;
        }
    }

    private void resetRollbackOnly() throws ReflectiveOperationException {
        try {
            spring.type(HOLDER).getMethod("resetRollbackOnly").invoke(holder);
        } catch (NoSuchMethodException beforeSpring5) {
            Spring.field(spring.type(HOLDER), "rollbackOnly").setBoolean(holder, false);
        }
    }

    /** The work's callbacks only learn of a rollback, when the transaction ends. */
    private void dropCallbacksOfWork() throws NoSuchMethodException {
        List<?> all = spring.synchronizations();
        spring.call(Spring.THREAD, null, "clearSynchronization");
        spring.call(Spring.THREAD, null, "initSynchronization");
        for (Object callback : all) {
            if (isAmong(callbacks, callback) || Spring.isOwn(callback) || keepsResource(callback)) {
                spring.call(Spring.THREAD, null, "registerSynchronization", callback);
            } else {
                spring.synchronize("beforeCompletion",
                        unused -> spring.call(Spring.SYNCHRONIZATION, callback, "beforeCompletion"));
                spring.synchronize("afterCompletion",
                        unused -> spring.call(Spring.SYNCHRONIZATION, callback, "afterCompletion", ROLLED_BACK));
            }
        }
    }

    /**
     * The rest of the transaction goes on using the resource of such a callback. It has to implement {@code suspend},
     * but so may any listener, which is why the program's own count only if the work has bound a new resource.
     */
    private boolean keepsResource(Object callback) throws NoSuchMethodException {
        String implementer = callback.getClass().getMethod("suspend").getDeclaringClass().getName();
        boolean canSuspend = !implementer.matches(".*\\.TransactionSynchronization(Adapter)?");
        boolean hasNewResource = !spring.resources().stream().allMatch(each -> isAmong(resources, each));
        return canSuspend && (implementer.startsWith("org.springframework.") || hasNewResource);
    }

    private static boolean isAmong(Collection<?> all, Object wanted) {
        return all.stream().anyMatch(each -> each == wanted);
    }

    /** Returns null unless Spring has bound this connection to the thread. */
    private static Object holderOf(Spring spring, Connection connection) {
        for (Object resource : spring.resources()) {
            if (spring.type(Spring.CONNECTION_HOLDER).isInstance(resource)
                    && spring.call(Spring.CONNECTION_HOLDER, resource, "getConnectionHandle") != null
                    && spring.call(Spring.CONNECTION_HOLDER, resource, "getConnection") instanceof Connection bound
                    && Jdbc.identityOf(bound) == Jdbc.identityOf(connection)) {
                return resource;
            }
        }
        return null;
    }
}
