import static org.junit.jupiter.api.Assertions.assertAll;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import fencepost.InvalidRequestException;
import fencepost.OnceKeys;
import fencepost.Options;
import fencepost.SpringTransactions;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.function.Consumer;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.orm.jpa.vendor.EclipseLinkJpaVendorAdapter;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.TransactionTimedOutException;
import org.springframework.transaction.event.TransactionalEventListenerFactory;
import org.springframework.transaction.support.TransactionSynchronizationAdapter;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** What transactionOnce does with the callbacks and entities of Spring's transactions. */
final class SpringOnceChecks extends OrmChecks {
    private static final Options NOW = Options.tryOnce();

    private final OnceKeys keys = new OnceKeys();
    private final JdbcTemplate db = new JdbcTemplate(pool);

    SpringOnceChecks() {
        Shop.send("CREATE TABLE ledger (entry int); CREATE TABLE accounts (id bigint PRIMARY KEY, balance int "
                + "CHECK (balance >= 0)); INSERT INTO accounts VALUES (1, 100), (2, 100), (3, 100)");
        Callbacks.unchecked(() -> keys.createOnceTable(pool));
        manager = new DataSourceTransactionManager(pool);
    }

    @Test
    void callbacks() {
        List<String> events = new ArrayList<>();
        inTransaction(() -> {
            listen("caller", events);
            write(1);
            fail("a", () -> {
                listen("failed", events);
                inTransaction(() -> write(2 / write(0))); // a joined method that fails dooms its transaction
            });
            call("a", () -> {
                listen("done", events);
                write(3);
            });
        });
        assertEquals("1 3", TransactionOnceChecks.entries());
        assertEquals(List.of("caller committed", "done committed", "caller 0", "failed 1", "done 0"), events);
    }

    /** A callback that implements {@code suspend} looks like one that keeps a resource of the transaction. */
    @Test
    void callbacksOfFailedWork() {
        List<String> events = Customers.HEARD;
        var context = new AnnotationConfigApplicationContext(
                TransactionalEventListenerFactory.class, OrdinaryPrograms.Listeners.class);
        var other = Shop.pool(Shop.URL, 1);
        inTransaction(() -> {
            fail("a", () -> fail("b", () -> {
                Callbacks.record("failed", events);
                context.publishEvent(new OrdinaryPrograms.Ordered());
            }));
            fail("a", () -> new JdbcTemplate(other).execute("SELECT 1")); // Spring keeps this connection
            write(1);
        });
        assertEquals(List.of("after the rollback", "failed beforeCompletion", "failed rolled back"),
                events.stream().sorted().toList());
        assertEquals("1", TransactionOnceChecks.entries());
        assertEquals(0, other.getHikariPoolMXBean().getActiveConnections());
    }

    @Test
    void wrongTransactions() {
        Threads.Step call = () -> call("a", () -> write(1));
        assertThrows(InvalidRequestException.class, call::run);
        Callbacks.afterCommitOf(transactions(), () -> assertThrows(InvalidRequestException.class, call::run));

        var another = Shop.pool(Shop.URL, 1);
        inTransaction(() -> assertTrue(assertThrows(InvalidRequestException.class,
                () -> keys.transactionOnce(another, "a", int.class, NOW, own -> write(1)))
                .getMessage().contains("pass the transaction manager's DataSource")));

        // Nobody would commit this pool's connection.
        var manual = Shop.pool(Shop.URL, 1);
        manual.setAutoCommit(false);
        inTransaction(() -> assertThrows(InvalidRequestException.class,
                () -> keys.transactionOnce(manual, "a", int.class, NOW, own -> write(1))));

        TransactionTemplate brief = transactions();
        brief.setTimeout(1);
        brief.executeWithoutResult(open -> assertThrows(TransactionTimedOutException.class, () -> call("a", () -> {
            write(1);
            Thread.sleep(1500);
        })));
        assertEquals("", TransactionOnceChecks.entries());
    }

    @Test
    void hibernate() throws Exception {
        entityClasses.addAll(Customers.CLASSES);
        useHibernate();
        undoEntities();
        undoRelations();
    }

    /** Its second-level cache is on. */
    @Test
    void eclipseLink() throws Exception {
        entityClasses.addAll(Customers.CLASSES);
        useJpa(new EclipseLinkJpaVendorAdapter(), Map.of("eclipselink.weaving", "false"));
        undoEntities();
        undoRelations();
    }

    /** These settings drop tables, but only those of entities. */
    @Test
    void schemaTools() throws Exception {
        inTransaction(() -> call("a", () -> write(1)));
        for (String action : List.of("update", "create", "create-drop")) {
            useJpa(new HibernateJpaVendorAdapter(), Map.of("hibernate.hbm2ddl.auto", action,
                    "hibernate.dialect", "org.hibernate.dialect.PostgreSQLDialect"));
            entities.getEntityManagerFactory().close();
        }
        assertNull(Shop.send("SELECT to_regclass('accounts')"));
        useJpa(new EclipseLinkJpaVendorAdapter(),
                Map.of("eclipselink.weaving", "false", "eclipselink.ddl-generation", "drop-and-create-tables"));

        inTransaction(() -> call("a", () -> write(2)));
        assertNull(balances());
        assertEquals("1", TransactionOnceChecks.entries());
    }

    @Test
    void insideFenced() throws Exception {
        useHibernate();
        for (int attempt = 0; attempt < 3; attempt++) {
            int divisor = attempt;
            Callable<Integer> call = () -> locks.fenced(SpringTransactions.of(manager), List.of(Shop.order(1)),
                    Shop.WAIT, own -> {
                        int total = keys.transactionOnce(own, "a", int.class, NOW,
                                same -> ++entities.find(Order.class, 1L).total);
                        return total + 0 / divisor;
                    });
            if (attempt == 0) {
                assertThrows(ArithmeticException.class, call::call);
            } else {
                assertEquals(1, call.call());
            }
        }
        assertEquals(1, Shop.total(1));
    }

    /** The other database is on the same server, which Spring cannot know. */
    @Test
    void fencedOnAnotherPool() throws Exception {
        for (boolean isAutoCommit : List.of(true, false)) {
            var other = Shop.pool(Shop.URL, 2);
            other.setAutoCommit(isAutoCommit);
            inTransaction(() -> {
                write(1);
                addOneThrough(other);
                new JdbcTemplate(other).execute("SELECT 1"); // Spring now keeps a connection of that pool too
                addOneThrough(other);
                assertThrows(InvalidRequestException.class, () -> addOneThrough(pool));
                write(2);
            });
            useHibernate();
        }
        assertEquals("1 1 2 2, 4", TransactionOnceChecks.entries() + ", " + Shop.total(1));
    }

    private void undoEntities() {
        inTransaction(() -> {
            Jpa.Account own = entities.find(Jpa.Account.class, 1L);
            own.balance = 90; // not flushed yet
            List<Jpa.Account> loaded = new ArrayList<>();
            fail("a", () -> {
                own.balance = 0;
                entities.persist(account(4));
                loaded.add(entities.find(Jpa.Account.class, 2L));
                entities.flush();
                loaded.get(0).balance = 0;
                entities.persist(account(5));
                entities.remove(entities.find(Jpa.Account.class, 3L));
            });
            assertEquals(List.of(90, 100), List.of(own.balance, loaded.get(0).balance));
            own.balance--;
            loaded.get(0).balance--;
            call("a", () -> entities.persist(account(6)));
            call("a", () -> entities.persist(account(7)));
        });
        String expected = "1=89 2=99 3=100 6=0";
        assertEquals(expected, balances());
        assertNull(entities.find(Jpa.Account.class, 4L));
        assertEquals(100, entities.find(Jpa.Account.class, 3L).balance);

        // Neither of these can be undone alone, so nothing commits.
        assertThrows(RuntimeException.class, () -> inTransaction(() -> {
            Jpa.Account own = entities.find(Jpa.Account.class, 1L);
            fail("b", () -> entities.remove(own));
            own.balance = 1;
        }));
        assertThrows(RuntimeException.class, () -> inTransaction(() -> {
            write(1);
            Threads.Step overdraw = () -> entities.find(Jpa.Account.class, 1L).balance = -1;
            assertThrows(RuntimeException.class, () -> call("b", overdraw));
        }));
        assertEquals(expected, balances() + TransactionOnceChecks.entries());
        assertEquals("a", Shop.send("SELECT string_agg(key, ' ') FROM fencepost_requests"));
    }

    /** The caller goes on with the same relations, so a child that is left in one would be written with its own. */
    private void undoRelations() {
        Map<String, Consumer<Customers.Customer>> changes = Map.of(
                "a list", customer -> customer.buy("ink"),
                "a set", customer -> customer.cards.add(Customers.card("visa")),
                "a map", customer -> customer.gifts.put("visa", Customers.card("visa")),
                "a reference", customer -> customer.favourite = Customers.card("visa"),
                "an embedded reference", customer -> customer.wallet.spare = Customers.card("visa"));
        Customers.createTables();
        for (boolean isLoaded : List.of(true, false)) {
            assertAll(changes.keySet().stream().map(relation -> () -> {
                assertDoesNotThrow(() -> buyAfterFailure(changes.get(relation), isLoaded), relation);
                assertEquals("declined pen paper", Customers.rows(), relation);
            }));
        }
    }

    private void buyAfterFailure(Consumer<Customers.Customer> change, boolean isLoaded) {
        Customers.reset();
        entities.getEntityManagerFactory().getCache().evictAll();
        inTransaction(() -> {
            Customers.Customer customer = entities.find(Customers.Customer.class, 1L);
            if (isLoaded) {
                assertEquals(1, customer.purchases.size() + customer.cards.size() + customer.gifts.size());
            }
            fail("c", () -> change.accept(customer));
            customer.status = "declined";
            entities.flush();
            customer.buy("paper");
        });
    }

    private void call(String key, Threads.Step work) throws Exception {
        keys.transactionOnce(pool, key, Void.class, NOW, own -> {
            work.run();
            return null;
        });
    }

    private void fail(String key, Threads.Step work) {
        assertThrows(ArithmeticException.class, () -> call(key, () -> {
            work.run();
            throw new ArithmeticException();
        }));
    }

    private void addOneThrough(DataSource other) throws Exception {
        locks.fenced(other, List.of(Shop.order(1)), Shop.WAIT,
                own -> new JdbcTemplate(other).update("UPDATE orders SET total = total + 1 WHERE id = 1"));
    }

    private static void listen(String name, List<String> events) {
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronizationAdapter() {
            @Override
            public void afterCommit() {
                events.add(name + " committed");
            }

            @Override
            public void afterCompletion(int status) {
                events.add(name + " " + status);
            }
        });
    }

    /** Returns the entry. */
    private int write(int entry) {
        db.update("INSERT INTO ledger VALUES (?)", entry);
        return entry;
    }

    private void inTransaction(Threads.Step work) {
        transactions().executeWithoutResult(open -> Callbacks.unchecked(work));
    }

    private static Jpa.Account account(long id) {
        Jpa.Account account = new Jpa.Account();
        account.id = id;
        return account;
    }

    private static String balances() {
        return Shop.send("SELECT string_agg(id || '=' || balance, ' ' ORDER BY id) FROM accounts");
    }
}
