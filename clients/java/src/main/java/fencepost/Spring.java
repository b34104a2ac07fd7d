package fencepost;

import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.util.Arrays;
import java.util.function.Consumer;
import javax.sql.DataSource;

/**
 * Calls Spring by reflection, so that this package does not depend on it. It uses only public methods that have kept
 * their signatures since Spring 4.
 */
final class Spring {
    static final String MANAGER = "transaction.PlatformTransactionManager";
    static final String STATUS = "transaction.TransactionStatus";
    /** It keeps the current thread's transaction and its resources. */
    static final String THREAD = "transaction.support.TransactionSynchronizationManager";
    static final String CONNECTIONS = "jdbc.datasource.DataSourceUtils";
    private static final String JDBC_MANAGER = "jdbc.datasource.DataSourceTransactionManager";

    private final ClassLoader loader;

    private Spring(ClassLoader loader) {
        this.loader = loader;
    }

    /** Returns null if the program has no Spring JDBC. {@code user} is one of its objects. */
    static Spring find(Object user) {
        ClassLoader context = Thread.currentThread().getContextClassLoader();
        for (ClassLoader loader : Arrays.asList(user.getClass().getClassLoader(), context)) {
            try {
                Class.forName("org.springframework." + JDBC_MANAGER, false, loader);
                return new Spring(loader);
            } catch (ClassNotFoundException | NoClassDefFoundError absent) {
                // The next loader may have it.
            }
        }
        return null;
    }

    boolean isInTransaction() {
        return (Boolean) call(THREAD, null, "isActualTransactionActive");
    }

    Object newManager(DataSource pool) {
        try {
            return type(JDBC_MANAGER).getConstructor(DataSource.class).newInstance(pool);
        } catch (ReflectiveOperationException error) {
            throw unusable(error);
        }
    }

    /** Runs {@code callback} at this method of TransactionSynchronization, after those that are registered so far. */
    void synchronize(String event, Consumer<Object[]> callback) {
        Class<?>[] types = {type("transaction.support.TransactionSynchronization")};
        Object synchronization = Proxy.newProxyInstance(loader, types, (self, method, arguments) -> {
            if (method.getName().equals(event)) {
                callback.accept(arguments);
            }
            return switch (method.getName()) {
                case "getOrder" -> Integer.MAX_VALUE;
                case "hashCode" -> System.identityHashCode(self);
                case "equals" -> self == arguments[0];
                case "toString" -> event + " of a fenced transaction";
                default -> null;
            };
        });
        call(THREAD, null, "registerSynchronization", synchronization);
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

    static Object call(Class<?> type, Object target, String name, Object... arguments) {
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

    private static FencepostException unusable(ReflectiveOperationException error) {
        return new FencepostException("unsupported", "cannot use Spring's transactions (" + error + "); pass a "
                + "transaction manager for one DataSource, such as JpaTransactionManager", error);
    }
}
