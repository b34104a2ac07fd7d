package fencepost.spring;

import fencepost.jdbc.Framework;
import java.lang.reflect.Field;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.function.Consumer;
import javax.sql.DataSource;

/**
 * Calls Spring by reflection, so that this package does not depend on it. It uses only methods and fields that have
 * kept their signatures since Spring 4, and {@link SpringSelfTest} lists the private ones.
 */
final class Spring {
    static final String MANAGER = "transaction.PlatformTransactionManager";
    static final String STATUS = "transaction.TransactionStatus";
    /** It keeps the current thread's transaction and its resources. */
    static final String THREAD = "transaction.support.TransactionSynchronizationManager";
    static final String CONNECTIONS = "jdbc.datasource.DataSourceUtils";
    static final String CONNECTION_HOLDER = "jdbc.datasource.ConnectionHolder";
    static final String SYNCHRONIZATION = "transaction.support.TransactionSynchronization";
    static final String TEST = "test.context.transaction.TestTransaction";
    private static final String JDBC_MANAGER = "jdbc.datasource.DataSourceTransactionManager";
    private static final int PROPAGATION_REQUIRES_NEW = 3;

    // A failed search reads the whole class path, so these remember its loader, but don't keep that alive.
    private static final Set<ClassLoader> WITHOUT_TRANSACTIONS = newWeakSet();
    private static final Set<ClassLoader> WITHOUT_JDBC = newWeakSet();
    private static final Set<ClassLoader> TESTED = newWeakSet();

    final Framework.Client client;

    private final ClassLoader loader;

    private Spring(Framework.Client client, ClassLoader loader) {
        this.client = client;
        this.loader = loader;
    }

    /** Returns null if the program lacks Spring's transactions. */
    static Spring find(Framework.Client client) {
        return find(client, Spring.class, THREAD, WITHOUT_TRANSACTIONS);
    }

    /** Returns null if the program lacks Spring JDBC. {@code user} is one of its objects. */
    static Spring findWithJdbc(Framework.Client client, Object user) {
        return find(client, user.getClass(), JDBC_MANAGER, WITHOUT_JDBC);
    }

    boolean isInTransaction() {
        boolean isActive = (Boolean) call(THREAD, null, "isActualTransactionActive");
        if (isActive && TESTED.add(loader)) {
            SpringSelfTest.run(this);
        }
        return isActive;
    }

    /** Whether a transaction is open that can write and accepts {@link #synchronize}, unlike in afterCompletion. */
    boolean isInWritingTransaction() {
        return isInTransaction() && !(Boolean) call(THREAD, null, "isCurrentTransactionReadOnly")
                && (Boolean) call(THREAD, null, "isSynchronizationActive");
    }

    /** Whether the thread is in afterCommit or afterCompletion. Only the latter accepts no further callbacks. */
    boolean hasTransactionEnded() {
        return !(Boolean) call(THREAD, null, "isSynchronizationActive") || SpringStack.isInAfterCommit(client);
    }

    /** Whether the transaction has changed settings of its connection, which Spring still has to restore. */
    boolean hasChangedConnection() {
        return isInTransaction() && ((Boolean) call(THREAD, null, "isCurrentTransactionReadOnly")
                || call(THREAD, null, "getCurrentTransactionIsolationLevel") != null);
    }

    /** Whether the open transaction is the one that Spring's test framework has begun, and no newer one. */
    boolean isInTestTransaction() {
        if (!has(TEST) || !(Boolean) call(TEST, null, "isActive")) {
            return false;
        }
        try {
            Object tests = field(type("test.context.transaction.TransactionContextHolder"), "currentTransactionContext")
                    .get(null);
            Object test = ((ThreadLocal<?>) tests).get();
            Object definition = field(test.getClass(), "transactionDefinition").get(test);
            Object name = call("transaction.TransactionDefinition", definition, "getName");
            return Objects.equals(name, call(THREAD, null, "getCurrentTransactionName"));
        } catch (ReflectiveOperationException otherVersion) {
            return true;
        }
    }

    /**
     * Whether {@code holder}, which is bound to a DataSource and can be null, belongs to a transaction on that one. A
     * JdbcTemplate also binds a holder during the transaction of another database.
     */
    boolean isOfTransaction(Object holder) {
        try {
            return holder != null && (!(Boolean) call(CONNECTION_HOLDER, holder, "isSynchronizedWithTransaction")
                    || isManaged(holder));
        } catch (ReflectiveOperationException otherVersion) {
            return true;
        }
    }

    /** Whether JDBC's manager has begun a transaction on this holder. It stays true during the callbacks. */
    boolean isManaged(Object holder) throws ReflectiveOperationException {
        return field(type(CONNECTION_HOLDER), "transactionActive").getBoolean(holder);
    }

    Object resourceOf(Object factory) {
        return call(THREAD, null, "getResource", factory);
    }

    Collection<?> resources() {
        return List.copyOf(((Map<?, ?>) call(THREAD, null, "getResourceMap")).values());
    }

    /** Returns the callbacks of the open transaction. */
    List<?> synchronizations() {
        return (List<?>) call(THREAD, null, "getSynchronizations");
    }

    Object newManager(DataSource pool) {
        return create(JDBC_MANAGER, DataSource.class, pool);
    }

    /** Returns a TransactionDefinition with the propagation REQUIRES_NEW. */
    Object requiresNew() {
        return create("transaction.support.DefaultTransactionDefinition", int.class, PROPAGATION_REQUIRES_NEW);
    }

    Object create(String type, Class<?> parameter, Object argument) {
        try {
            return type(type).getConstructor(parameter).newInstance(argument);
        } catch (ReflectiveOperationException error) {
            throw unusable(error);
        }
    }

    /** Runs {@code callback} at this method of TransactionSynchronization, after those that are registered so far. */
    void synchronize(String event, Consumer<Object[]> callback) {
        Class<?>[] types = {type(SYNCHRONIZATION)};
        Object synchronization = Proxy.newProxyInstance(loader, types, new OwnCallback(event, callback));
        call(THREAD, null, "registerSynchronization", synchronization);
    }

    /** Whether {@link #synchronize} has registered it. */
    static boolean isOwn(Object synchronization) {
        return Proxy.isProxyClass(synchronization.getClass())
                && Proxy.getInvocationHandler(synchronization) instanceof OwnCallback;
    }

    Class<?> type(String name) {
        try {
            return Class.forName("org.springframework." + name, true, loader);
        } catch (ClassNotFoundException error) {
            throw unusable(error);
        }
    }

    /** Calls a method of one of Spring's types. {@code target} is null for a static one. */
    Object call(String type, Object target, String name, Object... arguments) {
        return call(type(type), target, name, arguments);
    }

    Object call(Class<?> type, Object target, String name, Object... arguments) {
        try {
            for (Method method : type.getMethods()) {
                if (method.getName().equals(name) && method.getParameterCount() == arguments.length) {
                    return method.invoke(target, arguments);
                }
            }
            throw new NoSuchMethodException(type.getName() + "." + name);
        } catch (InvocationTargetException thrown) {
            if (thrown.getCause() instanceof Error error) {
                throw error;
            }
            throw thrown.getCause() instanceof RuntimeException error ? error : unusable(thrown);
        } catch (ReflectiveOperationException error) {
            throw unusable(error);
        }
    }

    static Field field(Class<?> type, String name) throws NoSuchFieldException {
        Field field = type.getDeclaredField(name);
        field.trySetAccessible();
        return field;
    }

    private static Spring find(Framework.Client client, Class<?> user, String type, Set<ClassLoader> lacking) {
        ClassLoader context = Thread.currentThread().getContextClassLoader();
        for (ClassLoader loader : Arrays.asList(user.getClassLoader(), context)) {
            if (!lacking.contains(loader)) {
                Spring spring = new Spring(client, loader);
                if (spring.has(type)) {
                    return spring;
                }
                lacking.add(loader);
            }
        }
        return null;
    }

    boolean has(String type) {
        try {
            Class.forName("org.springframework." + type, false, loader);
            return true;
        } catch (ClassNotFoundException | NoClassDefFoundError absent) {
            return false;
        }
    }

    private static Set<ClassLoader> newWeakSet() {
        return Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));
    }

    RuntimeException invalid(String message) {
        return client.error("invalid", message, null);
    }

    RuntimeException aborted(String message, Throwable cause) {
        return client.error("aborted", message, cause);
    }

    RuntimeException unusable(ReflectiveOperationException error) {
        return client.error("unsupported", "cannot use Spring's transactions (" + error + "); pass a "
                + "transaction manager for one DataSource, such as JpaTransactionManager", error);
    }

    private record OwnCallback(String event, Consumer<Object[]> callback) implements InvocationHandler {
        @Override
        public Object invoke(Object self, Method method, Object[] arguments) {
            if (method.getName().equals(event)) {
                callback.accept(arguments);
            }
            return switch (method.getName()) {
                case "getOrder" -> Integer.MAX_VALUE;
                case "hashCode" -> System.identityHashCode(self);
                case "equals" -> self == arguments[0];
                case "toString" -> event + " of Fencepost";
                default -> null;
            };
        }
    }
}
