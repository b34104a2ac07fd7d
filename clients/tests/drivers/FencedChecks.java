import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import fencepost.FencedRow;
import fencepost.Fencepost;
import fencepost.FencepostException;
import fencepost.InvalidRequestException;
import fencepost.Options;
import fencepost.SpringTransactions;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.UncheckedIOException;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicInteger;
import javax.persistence.Entity;
import javax.persistence.EntityManager;
import javax.persistence.EntityManagerFactory;
import javax.persistence.Id;
import javax.persistence.PersistenceContext;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationAdapter;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** What fenced does with the features of Spring and JPA. */
final class FencedChecks extends SpringApplication {
    private static final List<FencedRow> ROWS = List.of(FencedRow.of("orders/1001", "orders").key("id", 1001));

    @Autowired Fencepost locks;
    @Autowired PlatformTransactionManager manager;
    @Autowired TransactionTemplate transactions;
    @Autowired EntityManagerFactory factory;
    @Autowired OrderRepository orders;
    @Autowired JdbcTemplate db;

    @Test
    void features() throws Exception {
        // As with open-in-view, the request has read the order before another holder changes it.
        EntityManagerHolder request = new EntityManagerHolder(factory.createEntityManager());
        TransactionSynchronizationManager.bindResource(factory, request);
        assertEquals(100, orders.findById(1001).orElseThrow().total);
        Threads.onAnotherThread(() -> addOne(() -> {})).get();
        addOne(() -> {});
        assertEquals(102, total());
        assertEquals(request, TransactionSynchronizationManager.unbindResource(factory));

        addOne(() -> TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronizationAdapter() {
            @Override
            public void afterCommit() {
                throw new IllegalStateException("the mail server is down");
            }
        }));
        assertEquals(103, total());

        FencepostException rolledBack = assertThrows(FencepostException.class, () -> {
            addOne(() -> transactions.executeWithoutResult(inner -> inner.setRollbackOnly()));
        });
        assertEquals("aborted", rolledBack.code());
        assertEquals(103, total());

        // Callbacks before the commit belong to the work.
        Runnable swallowError = () -> assertThrows(DataAccessException.class, () -> db.execute("SELECT 1 / 0"));
        Runnable markRollback = () -> transactions.executeWithoutResult(inner -> inner.setRollbackOnly());
        assertEquals("aborted", assertThrows(FencepostException.class, () -> addOneByJdbc(swallowError)).code());
        assertEquals("aborted", assertThrows(FencepostException.class, () -> addOneByJdbc(markRollback)).code());
        assertEquals("aborted",
                assertThrows(FencepostException.class, () -> addOne(beforeCommit(markRollback))).code());
        assertEquals(103, total());
        addOne(beforeCommit(() -> orders.findById(1001).orElseThrow().total++));
        assertEquals(105, total());

        // Spring only logs the error of this callback, and the server would answer its COMMIT with a silent rollback.
        List<String> mails = new ArrayList<>();
        Runnable failLate = beforeCompletion(() -> db.execute("SELECT 1 / 0"), () -> mails.add("sent"));
        assertEquals("aborted", assertThrows(FencepostException.class, () -> addOneByJdbc(failLate)).code());
        assertEquals("aborted", assertThrows(FencepostException.class, () -> addOne(failLate)).code());
        assertEquals(List.of(), mails);
        addOneByJdbc(beforeCompletion(() -> db.update("UPDATE orders SET total = total + 1"), () -> mails.add("sent")));
        assertEquals(List.of("sent"), mails);
        assertEquals(107, total());
    }

    @Test
    void afterCommit() {
        AtomicInteger expected = new AtomicInteger(100);
        Callbacks.afterCommitOf(transactions, () -> {
            addOne(() -> {});
            addOneByJdbc(() -> {});
            assertThrows(ArithmeticException.class, () -> addOne(() -> Math.floorDiv(1, 0)));
            assertThrows(InvalidRequestException.class,
                    () -> addOne(() -> Callbacks.unchecked(() -> addOne(() -> {}))));
            Threads.onAnotherThread(() -> assertEquals(expected.addAndGet(2), total())).get();
        });

        TransactionTemplate jdbc = new TransactionTemplate();
        jdbc.setTransactionManager(new DataSourceTransactionManager(db.getDataSource()));
        Callbacks.afterCommitOf(jdbc, () -> {
            addOneByJdbc(() -> {});
            addOneByJdbc(() -> {}); // by now Spring may report no transaction, although it would still join the old one
            Threads.onAnotherThread(() -> assertEquals(expected.addAndGet(2), total())).get();
        });

        assertThrows(InvalidRequestException.class, () -> transactions.executeWithoutResult(open -> {
            Callbacks.beforeCommit(() -> addOne(() -> {}));
        }));
        assertEquals(108, total());
    }

    private static Runnable beforeCompletion(Runnable callback, Runnable afterCommit) {
        return () -> TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronizationAdapter() {
            @Override
            public void beforeCompletion() {
                callback.run();
            }

            @Override
            public void afterCommit() {
                afterCommit.run();
            }
        });
    }

    private static Runnable beforeCommit(Runnable callback) {
        return () -> Callbacks.beforeCommit(callback::run);
    }

    private void addOneByJdbc(Runnable callback) throws Exception {
        PlatformTransactionManager jdbc = new DataSourceTransactionManager(db.getDataSource());
        transactions.setTransactionManager(jdbc);
        try {
            locks.fenced(db.getDataSource(), ROWS, Options.tryOnce(), connection -> {
                beforeCommit(callback).run();
                return db.update("UPDATE orders SET total = total + 1");
            });
        } finally {
            transactions.setTransactionManager(manager);
        }
    }

    private void addOne(Runnable afterwards) throws Exception {
        locks.fenced(SpringTransactions.of(manager), ROWS, Options.tryOnce(), connection -> {
            orders.findById(1001).orElseThrow().total++;
            afterwards.run();
            return null;
        });
    }

    private int total() {
        return db.queryForObject("SELECT total FROM orders", Integer.class);
    }
}

/** Debian has no Spring Data. */
class OrderRepository {
    @PersistenceContext EntityManager entities;

    Optional<Order> findById(long id) {
        return Optional.ofNullable(entities.find(Order.class, id));
    }
}

@Entity(name = "orders")
class Order {
    @Id long id;
    int total;

    /** The test sends the new total. */
    int reprice() {
        System.out.println("read " + total);
        try {
            total = Integer.parseInt(new BufferedReader(new InputStreamReader(System.in)).readLine());
            return total;
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }
}
