import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;

import com.zaxxer.hikari.HikariDataSource;
import fencepost.BusyException;
import fencepost.Fencepost;
import fencepost.LeaseLostException;
import fencepost.Options;
import java.sql.Connection;
import java.time.LocalTime;
import java.time.format.DateTimeFormatter;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicInteger;
import javax.persistence.Entity;
import javax.persistence.EntityManager;
import javax.persistence.EntityManagerFactory;
import javax.persistence.Id;
import javax.persistence.PersistenceContext;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.springframework.aop.framework.autoproxy.DefaultAdvisorAutoProxyCreator;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.mock.web.MockHttpServletResponse;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.vendor.EclipseLinkJpaVendorAdapter;
import org.springframework.test.web.servlet.request.MockMvcRequestBuilders;
import org.springframework.test.web.servlet.setup.MockMvcBuilders;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.annotation.AnnotationTransactionAttributeSource;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.interceptor.TransactionAttributeSourceAdvisor;
import org.springframework.transaction.interceptor.TransactionInterceptor;
import org.springframework.web.util.NestedServletException;

/** Runs the manual's classes for Spring. */
final class SpringChecks extends SpringApplication {
    @Test
    void transfers() throws Exception {
        for (String recipe : List.of("transfersBean", "insideTransfers")) {
            Transfers transfers = context.getBean(recipe, Transfers.class);
            List<Future<?>> users = new ArrayList<>();
            for (int user = 0; user < 4; user++) {
                users.add(Threads.onAnotherThread(() -> {
                    for (int turn = 0; turn < 5; turn++) {
                        transfers.transfer(1, 2, 1);
                    }
                }));
            }
            for (Future<?> user : users) {
                user.get();
            }
        }
        assertEquals(List.of(60, 140), balances(1, 2));

        assertThrows(IllegalTransactionStateException.class, () -> {
            context.getBean(TransactionLocks.class).lockUntilCommit("accounts/1");
        });
    }

    @Test
    void transfer() throws Exception {
        context.getBean("transfersBean", Transfers.class).transfer(1, 2, 10);
    }

    /** One lock is lost while a write waits for a row, and another while the commit waits for a trigger. */
    @Test
    void losses() throws Exception {
        Transfers inside = context.getBean("insideTransfers", Transfers.class);
        Connection blocker = context.getBean(DataSource.class).getConnection();
        blocker.setAutoCommit(false);
        blocker.createStatement().execute("SELECT pg_advisory_xact_lock(1) FROM accounts WHERE id <= 6 FOR UPDATE");
        Future<?> writing = Threads.onAnotherThread(() -> inside.transfer(5, 6, 10));
        Future<?> committing = Threads.onAnotherThread(() -> inside.transfer(7, 8, 10));
        Threads.eventually(() -> numbers("SELECT pid FROM pg_locks WHERE NOT granted").size() == 2);

        // This lock is renewed after the others, so its loss shows that the client knows of theirs.
        List.of(5, 7).forEach(id -> Processes.cli("break accounts/" + id));
        CompletableFuture<LeaseLostException> lastLoss = new CompletableFuture<>();
        context.getBean(Fencepost.class).lock("last", Options.tryOnce().onLoss(lastLoss::complete));
        Processes.cli("break last");
        lastLoss.get();
        blocker.close();

        committing.get();
        assertInstanceOf(LeaseLostException.class, Threads.failureOf(writing));
        assertEquals(List.of(100, 100, 90, 110), balances(5, 8));
        assertFalse(Processes.cli("ls").contains("accounts/"), "a lock has stayed behind");
    }

    @Test
    void crashAfterInvitation() throws Exception {
        Mailer.afterMail = () -> Runtime.getRuntime().halt(9);
        invite("ann", "1", "cy");
    }

    @Test
    void invitations() throws Exception {
        assertEquals("200 cy for ann", invite("ann", "1", "cy"));
        Mailer.duringMail = () -> fail("the mail is sent again");
        assertEquals("200 cy for ann", invite("ann", "1", "cy"));
        Mailer.duringMail = () -> {};
        assertEquals("200 cy for bob", invite("bob", "1", "cy"));
        assertEquals("200 dee for ann", invite("ann", "2/3", "dee"));
        assertEquals("200 dee for ann/2", invite("ann/2", "3", "dee"));
        assertEquals("422", invite("ann", "1", "eve").substring(0, 3));
        assertEquals("400", invite("ann", "", "cy").substring(0, 3));
        assertEquals("400", invite("ann", "a\tb", "cy").substring(0, 3));
        context.getBean(Fencepost.class).lock("once/invitation/ann/4", Options.tryOnce()); // a slow first request
        assertEquals("409", invite("ann", "4", "cy").substring(0, 3));
        assertEquals(List.of(4), numbers("SELECT count(*) FROM mails"));
    }

    @Test
    void invitationsUnderFaults() throws Exception {
        Fencepost locks = context.getBean(Fencepost.class);
        locks.lock("busy", Options.tryOnce());
        Mailer.duringMail = locks.reentrant("busy", Options.tryOnce())::lock;
        Throwable uncaught = assertThrows(NestedServletException.class, () -> invite("ann", "1", "cy")).getCause();
        assertEquals(BusyException.class, uncaught.getClass());

        List<Future<?>> retries = new ArrayList<>();
        Mailer.duringMail = () -> {
            retries.add(Threads.onAnotherThread(() -> assertEquals("200 cy for ann", invite("ann", "1", "cy"))));
            Processes.awaitWaiter("once/invitation/ann/1");
        };
        assertEquals("200 cy for ann", invite("ann", "1", "cy"));
        retries.get(0).get();
        assertEquals(1, retries.size());

        new ProcessBuilder("redis-cli", "-u", System.getenv("REDIS_URL"), "shutdown").start().waitFor();
        assertEquals("503 ", invite("ann", "2", "dee"));
        assertEquals(List.of(1), numbers("SELECT count(*) FROM mails"));
    }

    /** The job runs each second, and a cleanup takes longer. */
    @Test
    void directCall() throws Exception {
        Threads.eventually(() -> Orders.RUNNING.get() > 0);
        context.getBean(Cleaner.class).cleanUp();
        Threads.eventually(() -> numbers("SELECT running FROM cleaned").size() >= 3);
        assertEquals(List.of(1), numbers("SELECT max(running) FROM cleaned"));
    }

    @Test
    void metrics() throws Exception {
        context.getBean(Fencepost.class).lock("a", Options.tryOnce());
        MockHttpServletResponse response = MockMvcBuilders.standaloneSetup(context.getBean(Monitoring.class)).build()
                .perform(MockMvcRequestBuilders.get("/metrics")).andReturn().getResponse();
        assertTrue(response.getContentType().startsWith("text/plain;version=0.0.4"), response.getContentType());
        System.out.print(response.getContentAsString());
    }

    @Test
    void stoppedRun() throws Exception {
        context.registerShutdownHook();
        Threads.eventually(() -> Orders.RUNNING.get() > 0);
        Processes.signal("TERM", ProcessHandle.current());
        new CountDownLatch(1).await();
    }

    /** Afterwards the context closes, and the JVM must exit by itself. */
    @Test
    void repeatedRun() throws Exception {
        Threads.eventually(() -> !numbers("SELECT running FROM cleaned").isEmpty());
    }

    private String invite(String user, String key, String guest) throws Exception {
        MockHttpServletResponse response = MockMvcBuilders.standaloneSetup(context.getBean(Invitations.class)).build()
                .perform(MockMvcRequestBuilders.post("/invitations")
                        .principal(() -> user).header("Idempotency-Key", key).content(guest))
                .andReturn().getResponse();
        return response.getStatus() + " " + response.getContentAsString();
    }

    private List<Integer> balances(int first, int last) {
        return numbers("SELECT balance FROM accounts WHERE id BETWEEN " + first + " AND " + last + " ORDER BY id");
    }

    private List<Integer> numbers(String query) {
        return context.getBean(JdbcTemplate.class).queryForList(query, Integer.class);
    }
}

/** What Spring Boot would configure. */
class Database {
    @Bean
    static DefaultAdvisorAutoProxyCreator proxies() {
        DefaultAdvisorAutoProxyCreator proxies = new DefaultAdvisorAutoProxyCreator();
        proxies.setOrder(Integer.MIN_VALUE); // before the processor of @Async
        return proxies;
    }

    @Bean
    TransactionAttributeSourceAdvisor advisor(PlatformTransactionManager manager) {
        return new TransactionAttributeSourceAdvisor(
                new TransactionInterceptor(manager, new AnnotationTransactionAttributeSource()));
    }

    @Bean
    HikariDataSource dataSource() {
        HikariDataSource pool = new HikariDataSource();
        pool.setJdbcUrl("jdbc:" + System.getenv("DATABASE_URL"));
        pool.setMaximumPoolSize(6);
        return pool;
    }

    @Bean
    DataSourceTransactionManager transactionManager(DataSource pool) {
        return new DataSourceTransactionManager(pool);
    }

    @Bean
    TransactionTemplate transactions(PlatformTransactionManager manager) {
        TransactionTemplate transactions = new TransactionTemplate();
        transactions.setTransactionManager(manager);
        return transactions;
    }

    @Bean
    Accounts accounts() {
        return new Accounts();
    }

    @Bean
    JdbcTemplate db(DataSource pool) {
        return new JdbcTemplate(pool);
    }
}

/** Replaces two beans of {@link Database}, so that the transfers write only when JPA flushes. */
class Jpa {
    @Entity(name = "accounts")
    public static class Account {
        @Id long id;
        int balance;
    }

    @Bean
    LocalContainerEntityManagerFactoryBean entities(DataSource pool) {
        LocalContainerEntityManagerFactoryBean entities = new LocalContainerEntityManagerFactoryBean();
        entities.setDataSource(pool);
        entities.setJpaVendorAdapter(new EclipseLinkJpaVendorAdapter());
        entities.setPackagesToScan("none"); // or Spring would ask for a persistence.xml
        entities.setPersistenceUnitPostProcessors(unit -> {
            List.of(Account.class, Order.class).forEach(type -> unit.addManagedClassName(type.getName()));
        });
        entities.setJpaPropertyMap(Map.of("eclipselink.weaving", "false", "eclipselink.cache.shared.default", "false",
                "eclipselink.logging.level", "OFF")); // it would write to the standard output
        return entities;
    }

    @Bean
    JpaTransactionManager transactionManager(EntityManagerFactory entities) {
        return new JpaTransactionManager(entities);
    }

    @Bean
    Accounts accounts() {
        return new Accounts() {
            @PersistenceContext EntityManager entities;

            @Override
            void debit(long id, int amount) {
                entities.find(Account.class, id).balance -= amount;
            }
        };
    }
}

/** It reads and then writes, so two holders lose updates. */
class Accounts {
    @Autowired JdbcTemplate db;

    void debit(long id, int amount) {
        int balance = db.queryForObject("SELECT balance FROM accounts WHERE id = ?", Integer.class, id);
        db.update("UPDATE accounts SET balance = ? WHERE id = ?", balance - amount, id);
    }

    void credit(long id, int amount) {
        debit(id, -amount);
    }
}

/** It takes one lock twice, as nested methods would. */
class InsideTransfers implements Transfers {
    @Autowired TransactionLocks locks;
    @Autowired Accounts accounts;

    @Transactional
    public void transfer(long from, long to, int amount) {
        List.of(from, to, from).forEach(id -> locks.lockUntilCommit("accounts/" + id));
        accounts.debit(from, amount);
        accounts.credit(to, amount);
    }
}

/** Like a real one, it sends one mail for each key. */
class Mailer {
    static volatile Runnable duringMail = () -> {};
    static volatile Runnable afterMail = () -> {};

    @Autowired JdbcTemplate db;

    String send(String account, String guest, String key) {
        duringMail.run();
        db.update("INSERT INTO mails VALUES (?, ?) ON CONFLICT DO NOTHING", key, guest + " for " + account);
        afterMail.run();
        return db.queryForObject("SELECT receipt FROM mails WHERE key = ?", String.class, key);
    }
}

/** The work of the scheduled job. Its row says how many cleanups were running, and stays only after a commit. */
class Orders {
    static final AtomicInteger RUNNING = new AtomicInteger();

    @Autowired JdbcTemplate db;

    /** Unless the test names a schedule, this chooses one with a single tick within the hour, and prints it. */
    static String schedule() {
        String soon = LocalTime.now().plusSeconds(4).format(DateTimeFormatter.ofPattern("s m * * * *"));
        System.out.println(soon);
        return System.getenv().getOrDefault("SCHEDULE", soon);
    }

    void deleteExpired() throws InterruptedException {
        db.update("INSERT INTO cleaned VALUES (?)", RUNNING.get() + 1);
        RUNNING.incrementAndGet();
        Thread.sleep(Long.parseLong(System.getenv().getOrDefault("CLEANUP_MS", "1200")));
        RUNNING.decrementAndGet();
    }
}
