package fencepost.spring;

import static fencepost.spring.EntityManagers.get;

import fencepost.jdbc.Transaction;
import java.sql.SQLException;
import java.util.Collection;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;

// # Design
//
// JPA has no savepoints. So after failed work, we flush, which empties the provider's queue of writes, roll that back
// too, and read all entities again. Rejected: `clear`, which detaches the caller's entities as well, so that a status
// which it sets in its `catch` block would silently be lost.

/** The entities of an EntityManager at a savepoint. It calls JPA, Hibernate and EclipseLink by reflection. */
final class ManagedEntities {
    private final Spring spring;
    private final Class<?> api;
    private final Object manager;
    /** Null with a provider that we cannot ask. */
    private final Set<Object> atSavepoint;

    private ManagedEntities(Spring spring, Class<?> api, Object manager) {
        this.spring = spring;
        this.api = api;
        this.manager = manager;
        flush();
        this.atSavepoint = list();
    }

    /** Flushes the EntityManager of this holder, and remembers its entities, unless it is outside any transaction. */
    static Optional<ManagedEntities> of(Spring spring, Object holder) {
        try {
            Class<?> api = spring.type(EntityManagers.HOLDER).getMethod("getEntityManager").getReturnType();
            Object manager = spring.call(EntityManagers.HOLDER, holder, "getEntityManager");
            boolean isActive = (Boolean) get(spring.call(api, manager, "getTransaction"), "isActive");
            return isActive ? Optional.of(new ManagedEntities(spring, api, manager)) : Optional.empty();
        } catch (ReflectiveOperationException error) {
            throw spring.unusable(error);
        }
    }

    void flush() {
        call("flush");
    }

    /** Makes the entities agree with the database again, or else throws. {@code toSavepoint} rolls that back. */
    void restore(Transaction.Statements toSavepoint)
            throws SQLException, InterruptedException, ReflectiveOperationException {
        if (atSavepoint == null) {
            throw cannotRestore("this provider of JPA cannot undo changes to entities");
        }
        flush();
        toSavepoint.run();

        Set<Object> entities = list();
        evictAfterCommit();
        Set<Object> created =
                byIdentity(entities.stream().filter(each -> !atSavepoint.contains(each) && !hasRow(each)).toList());
        created.forEach(entity -> call("detach", entity));
        if (!atSavepoint.stream().allMatch(this::contains)) {
            throw cannotRestore("the work has removed or detached an entity that its caller had loaded");
        }

        List<Object> remaining = entities.stream().filter(this::contains).toList();
        if (isHibernate() && !created.isEmpty()) {
            for (Object entity : remaining) {
                CascadingRelations.remove(entity, created);
            }
        }
        remaining.stream().filter(this::contains).forEach(entity -> call("refresh", entity));
    }

    void forbidCommit() {
        try {
            get(call("getTransaction"), "setRollbackOnly");
        } catch (ReflectiveOperationException hasEnded) {
            spring.client.warn("cannot mark the transaction of JPA as rollback-only", hasEnded);
        }
    }

    /** At the commit, the provider puts all that was flushed into its second-level cache. */
    private void evictAfterCommit() throws ReflectiveOperationException {
        Object cache = get(call("getEntityManagerFactory"), "getCache");
        if (cache != null) {
            Class<?> type = Class.forName(api.getPackageName() + ".Cache", true, api.getClassLoader());
            spring.synchronize("afterCompletion", unused -> spring.call(type, cache, "evictAll"));
        }
    }

    /** {@code refresh} would doom the transaction if the row is gone, and {@code find} would not ask the database. */
    private boolean hasRow(Object entity) {
        try {
            Class<?> model = api.getMethod("getMetamodel").getReturnType();
            Object name = get(model.getMethod("entity", Class.class).invoke(call("getMetamodel"), entity.getClass()),
                    "getName");
            String count = "SELECT COUNT(e) FROM " + name + " e WHERE e = :entity";
            Object query = api.getMethod("createQuery", String.class).invoke(manager, count);
            Class<?> type = Class.forName(api.getPackageName() + ".Query", true, api.getClassLoader());
            type.getMethod("setParameter", String.class, Object.class).invoke(query, "entity", entity);
            return ((Number) spring.call(type, query, "getSingleResult")).longValue() > 0;
        } catch (ReflectiveOperationException error) {
            throw spring.unusable(error);
        }
    }

    private boolean contains(Object entity) {
        return (Boolean) call("contains", entity);
    }

    /** Returns null with another provider. */
    private Set<Object> list() {
        try {
            Object provider = call("getDelegate");
            Collection<?> found = isHibernate()
                    ? ((Map<?, ?>) get(get(provider, "getPersistenceContext"), "getEntitiesByKey")).values()
                    : ((Map<?, ?>) get(get(provider, "getUnitOfWork"), "getCloneMapping")).keySet();
            return byIdentity(found);
        } catch (ReflectiveOperationException otherProvider) {
            return null;
        }
    }

    private boolean isHibernate() {
        return call("getDelegate").getClass().getName().startsWith("org.hibernate.");
    }

    private static Set<Object> byIdentity(Collection<?> found) {
        Set<Object> entities = Collections.newSetFromMap(new IdentityHashMap<>());
        entities.addAll(found);
        return entities;
    }

    private Object call(String name, Object... arguments) {
        return spring.call(api, manager, name, arguments);
    }

    private RuntimeException cannotRestore(String reason) {
        return spring.aborted(reason + ", so the whole transaction must roll back", null);
    }
}
