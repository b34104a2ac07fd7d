import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import fencepost.FencedRow;
import fencepost.Fencepost;
import fencepost.Lease;
import fencepost.Options;
import fencepost.SpringTransactions;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;
import javax.persistence.Entity;
import javax.persistence.EntityManager;
import javax.persistence.EntityManagerFactory;
import javax.persistence.Id;
import javax.persistence.ManyToOne;
import org.hibernate.ScrollableResults;
import org.hibernate.Session;
import org.junit.jupiter.api.Test;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.mock.web.MockHttpServletRequest;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.JpaVendorAdapter;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.orm.jpa.support.OpenEntityManagerInViewInterceptor;
import org.springframework.orm.jpa.vendor.EclipseLinkJpaVendorAdapter;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronizationAdapter;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.web.context.request.ServletWebRequest;

/** How fenced shares connections and caches with Spring's transaction managers and with ORMs. */
class OrmChecks {
    /** As in Spring Boot. */
    private static final int POOL_SIZE = 10;

    final Fencepost locks = Processes.openClient();
    final List<Class<?>> entityClasses = new ArrayList<>(List.of(Order.class, Parcel.class, Jpa.Account.class));
    HikariDataSource pool = Shop.pool(Shop.URL, POOL_SIZE);
    PlatformTransactionManager manager;
    EntityManager entities;

    private EntityManagerFactory factory;

    @Entity(name = "parcels")
    static class Parcel {
        @Id long id;
        @ManyToOne Order content;
    }

    OrmChecks() {
        Shop.createOrders("orders/{id}");
    }

    /** The requests hold all the connections when they call fenced. */
    @Test
    void openInView() throws Exception {
        useHibernate();
        CyclicBarrier allHaveRead = new CyclicBarrier(POOL_SIZE);
        Shop.together(POOL_SIZE, id -> inRequest(() -> {
            Order early = entities.find(Order.class, (long) id);
            allHaveRead.await();
            locks.fenced(pool, List.of(Shop.order(id)), Shop.WAIT, db -> Shop.addOne(db, id));

            entities.find(Order.class, 50L);
            allHaveRead.await();
            addOne(id, Shop.WAIT);

            assertTrue(entities.contains(early) && early.total == 0, "the request has lost its entity");
            transactions().executeWithoutResult(open -> entities.refresh(early));
            assertEquals(2, early.total);
        }));
        assertEquals(0, pool.getHikariPoolMXBean().getActiveConnections());
    }

    /** The holder needs a connection while as many requests as the pool has connections wait for its lock. */
    @Test
    void waitingRequests() throws Exception {
        useHibernate();
        CyclicBarrier allHaveRead = new CyclicBarrier(POOL_SIZE + 1);
        Future<?> requests;
        try (Lease lease = locks.lock("orders/1", Shop.WAIT)) {
            requests = Threads.onAnotherThread(() -> Shop.together(POOL_SIZE, user -> inRequest(() -> {
                entities.find(Order.class, 1L);
                allHaveRead.await();
                addOne(1, Shop.WAIT);
            })));
            allHaveRead.await(60, TimeUnit.SECONDS);
            addOne(1, Shop.WAIT.lease(lease));
        }
        requests.get();
        assertEquals(POOL_SIZE + 1, Shop.total(1));
    }

    @Test
    void streamedResult() throws Exception {
        useHibernate();
        inRequest(() -> {
            ScrollableResults rows = entities.unwrap(Session.class)
                    .createSQLQuery("SELECT generate_series(1, 3)").scroll();
            while (rows.next()) {
                addOne(1, Shop.WAIT);
            }
        });
        assertEquals(3, Shop.total(1));
    }

    @Test
    void listenersWithHibernate() throws Exception {
        useHibernate();
        runListeners();

        transactions().executeWithoutResult(open -> {
            Connection kept = DataSourceUtils.getConnection(pool);
            afterCommit(() -> {
                addOne(30, Shop.WAIT);
                assertEquals("1", Shop.ask(kept, "SELECT 1"));
            });
        });
    }

    @Test
    void listenersWithJdbc() throws Exception {
        manager = new DataSourceTransactionManager(pool);
        runListeners();
    }

    @Test
    void wireWithHibernate() throws Exception {
        Wire wire = new Wire();
        pool = Shop.pool(wire.url, 1);
        useHibernate();
        SpringTransactions spring = SpringTransactions.of(manager);
        FencedStepChecks.countRequests(wire, () -> locks.fenced(spring, List.of(Shop.order(1)), Shop.WAIT, db -> 0));
        FencedStepChecks.cutEachRequest(wire, () -> addOne(1, Shop.WAIT));
    }

    /** Another host writes the order between the calls, which this host's cache doesn't notice. */
    @Test
    void sharedCache() throws Exception {
        useJpa(new EclipseLinkJpaVendorAdapter(), Map.of("eclipselink.weaving", "false"));
        Shop.send("CREATE TABLE parcels AS SELECT 1::bigint AS id, 1::bigint AS content_id");
        List<Supplier<Order>> reads = List.of(
                () -> entities.find(Order.class, 1L),
                () -> entities.getReference(Order.class, 1L),
                () -> entities.find(Parcel.class, 1L).content,
                () -> entities.createQuery("SELECT o FROM orders o WHERE o.id = 1", Order.class).getSingleResult(),
                () -> (Order) entities.createNativeQuery("SELECT * FROM orders WHERE id = 1", Order.class)
                        .getSingleResult());
        for (Supplier<Order> read : reads) {
            int cached = entities.find(Order.class, 1L).total;
            int before = Shop.total(1);
            locks.fenced(pool, List.of(Shop.order(1)), Shop.WAIT, db -> Shop.addOne(db, 1));
            assertEquals(cached, entities.find(Order.class, 1L).total);

            locks.fenced(SpringTransactions.of(manager), List.of(Shop.order(1)), Shop.WAIT, db -> read.get().total++);
            assertEquals(before + 2, Shop.total(1));
        }

        // The bypass also covers the tables that the call doesn't name.
        entities.find(Parcel.class, 1L);
        Shop.send("UPDATE parcels SET content_id = 2");
        long content = locks.fenced(SpringTransactions.of(manager), List.of(Shop.order(1)), Shop.WAIT,
                db -> entities.find(Parcel.class, 1L).content.id);
        assertEquals(2L, content);
    }

    /** Programs with row-level security often choose the tenant in this way. */
    @SuppressWarnings("serial")
    @Test
    void managerWithSettings() throws Exception {
        manager = new DataSourceTransactionManager(pool) {
            @Override
            protected void doBegin(Object transaction, TransactionDefinition definition) {
                super.doBegin(transaction, definition);
                new JdbcTemplate(pool).execute("SELECT set_config('app.tenant', 'ann', true)");
            }
        };
        String tenant = locks.fenced(SpringTransactions.of(manager), List.of(Shop.order(1)), Shop.WAIT,
                db -> Shop.ask(db, "SHOW app.tenant"));
        assertEquals("ann", tenant);
    }

    /** The transactions hold all the connections when their listeners call fenced, and go on afterwards. */
    private void runListeners() throws Exception {
        JdbcTemplate db = new JdbcTemplate(pool);
        CyclicBarrier allHaveCommitted = new CyclicBarrier(POOL_SIZE);
        Shop.together(POOL_SIZE, id -> Callbacks.afterCommitOf(transactions(), () -> {
            allHaveCommitted.await(60, TimeUnit.SECONDS);
            addOne(id, Shop.WAIT);
            locks.fenced(pool, List.of(Shop.order(id)), Shop.WAIT, connection -> Shop.addOne(connection, id));
            assertEquals(1, db.queryForObject("SELECT 1", Integer.class));
        }));
        assertEquals(Integer.toString(4 * POOL_SIZE), Shop.send("SELECT sum(total) FROM orders"));

        // The transaction of fenced has listeners too, and these can use its lease.
        try (Lease lease = locks.lock("orders/20", Shop.WAIT)) {
            Options options = Shop.WAIT.lease(lease);
            locks.fenced(SpringTransactions.of(manager), List.of(Shop.order(20)), options, connection -> {
                afterCommit(() -> {
                    addOne(20, options);
                    db.execute("SELECT 1");
                    addOne(20, options);
                });
                return null;
            });
        }
        assertEquals(2, Shop.total(20));
        assertEquals(0, pool.getHikariPoolMXBean().getActiveConnections());
    }

    private static void afterCommit(Threads.Step listener) {
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronizationAdapter() {
            @Override
            public void afterCommit() {
                Callbacks.unchecked(listener);
            }
        });
    }

    private void addOne(int id, Options options) throws SQLException, InterruptedException {
        List<FencedRow> rows = List.of(Shop.order(id));
        locks.fenced(SpringTransactions.of(manager), rows, options,
                db -> entities == null ? Shop.addOne(db, id) : entities.find(Order.class, (long) id).total++);
    }

    private void inRequest(Threads.Step handler) throws Exception {
        OpenEntityManagerInViewInterceptor openInView = new OpenEntityManagerInViewInterceptor();
        openInView.setEntityManagerFactory(factory);
        ServletWebRequest request = new ServletWebRequest(new MockHttpServletRequest());
        openInView.preHandle(request);
        try {
            handler.run();
        } finally {
            openInView.afterCompletion(request, null);
        }
    }

    TransactionTemplate transactions() {
        TransactionTemplate transactions = new TransactionTemplate();
        transactions.setTransactionManager(manager);
        return transactions;
    }

    /** For later versions of Hibernate, Spring chooses this mode itself, as DELAYED_ACQUISITION_AND_HOLD. */
    void useHibernate() {
        useJpa(new HibernateJpaVendorAdapter(), Map.of("hibernate.connection.release_mode", "on_close",
                "hibernate.dialect", "org.hibernate.dialect.PostgreSQLDialect"));
    }

    void useJpa(JpaVendorAdapter provider, Map<String, String> properties) {
        LocalContainerEntityManagerFactoryBean bean = new LocalContainerEntityManagerFactoryBean();
        bean.setDataSource(pool);
        bean.setJpaVendorAdapter(provider);
        bean.setPackagesToScan("none"); // or Spring would ask for a persistence.xml
        bean.setPersistenceUnitPostProcessors(unit -> {
            entityClasses.forEach(type -> unit.addManagedClassName(type.getName()));
        });
        bean.setJpaPropertyMap(properties);
        bean.afterPropertiesSet();
        factory = bean.getObject();
        manager = new JpaTransactionManager(factory);
        entities = SharedEntityManagerCreator.createSharedEntityManager(factory);
    }
}
