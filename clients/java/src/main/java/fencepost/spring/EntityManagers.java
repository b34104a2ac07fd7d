package fencepost.spring;

import java.lang.reflect.Method;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.stream.Stream;

/** Adjusts the EntityManagers that Spring has bound to this thread. It calls JPA and Hibernate by reflection. */
final class EntityManagers {
    static final String HOLDER = "orm.jpa.EntityManagerHolder";

    private EntityManagers() {}

    /** Keeps a second-level cache from answering reads. {@code resource} is that of the work's transaction. */
    static void bypassCache(Spring spring, Object resource, List<String> tables) {
        if (!isHolder(resource)) {
            return;
        }
        try {
            Class<?> api = spring.type(HOLDER).getMethod("getEntityManager").getReturnType();
            Object bypass = Class.forName(api.getPackageName() + ".CacheRetrieveMode", true, api.getClassLoader())
                    .getField("BYPASS").get(null);
            Object entities = spring.call(HOLDER, resource, "getEntityManager");
            for (String prefix : List.of("javax", "jakarta")) { // Hibernate 6 reads the older name first
                spring.call(api, entities, "setProperty", prefix + ".persistence.cache.retrieveMode", bypass);
            }
            Object provider = get(entities, "getDelegate");
            if (provider.getClass().getName().startsWith("org.eclipse.persistence.")) {
                invalidateTables(get(provider, "getEntityManagerFactory"), tables);
            }
        } catch (ReflectiveOperationException error) {
            throw spring.unusable(error);
        }
    }

    /**
     * Gives the connections of Hibernate's sessions back to their pools. Spring makes a session keep its connection
     * until it is closed, which with open-in-view is at the end of the request. So enough requests that each needed
     * another would wait for each other. A session keeps its entities, and gets a new connection when it needs one.
     */
    static void releaseConnections(Spring spring) {
        for (Object resource : spring.resources()) {
            try {
                if (isHolder(resource)) {
                    release(get(spring.call(HOLDER, resource, "getEntityManager"), "getDelegate"));
                }
            } catch (ReflectiveOperationException | RuntimeException error) {
                spring.client.warn("fenced cannot release the connection of an open EntityManager, so it needs a "
                        + "second one; set spring.jpa.open-in-view=false, or the pool can run out", error);
            }
        }
    }

    /** EclipseLink ignores the bypass for {@code getReference} and for relationships. */
    private static void invalidateTables(Object factory, List<String> names) throws ReflectiveOperationException {
        List<String> tables = names.stream().map(EntityManagers::plainName).toList();
        Object cache = get(factory, "getCache");
        for (Object entity : ((Map<?, ?>) get(get(factory, "getDatabaseSession"), "getDescriptors")).values()) {
            if (((List<?>) get(entity, "getTableNames")).stream().anyMatch(name -> tables.contains(plainName(name)))) {
                cache.getClass().getMethod("evict", Class.class).invoke(cache, get(entity, "getJavaClass"));
            }
        }
    }

    private static String plainName(Object table) {
        return table.toString().replaceAll(".*\\.|\"", "").toLowerCase(Locale.ROOT);
    }

    /** A session keeps a connection that it still needs, for a transaction or for the rest of a streamed result. */
    private static void release(Object session) throws ReflectiveOperationException {
        if (!session.getClass().getName().startsWith("org.hibernate.") || is(session, "isTransactionInProgress")) {
            return;
        }
        if (session.getClass().getPackageName().equals("org.hibernate.impl")) { // Hibernate 3, which Debian has
            if (!is(get(session, "getBatcher"), "hasOpenResources")) {
                get(session, "disconnect");
            }
            return;
        }
        Object connection = get(get(session, "getJdbcCoordinator"), "getLogicalConnection");
        if (!is(get(connection, "getResourceRegistry"), "hasRegisteredResources")) {
            get(connection, "manualDisconnect");
        }
    }

    /** It compares names, since a program without JPA lacks that class. */
    static boolean isHolder(Object resource) {
        return Stream.<Class<?>>iterate(resource.getClass(), type -> type != null, Class::getSuperclass)
                .anyMatch(type -> type.getName().equals("org.springframework." + HOLDER));
    }

    private static boolean is(Object target, String name) throws ReflectiveOperationException {
        return (Boolean) get(target, name);
    }

    static Object get(Object target, String name) throws ReflectiveOperationException {
        Method method = target.getClass().getMethod(name);
        method.trySetAccessible(); // Hibernate 7 declares a session's public methods in a class that is not public
        return method.invoke(target);
    }
}
