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
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationAdapter;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** What fenced does with the features of Spring and JPA. {@link SpringChecks} loads this bean. */
final class FencedChecks {
    private static final List<FencedRow> ROWS = List.of(FencedRow.of("orders/1001", "orders").key("id", 1001));

    @Autowired Fencepost locks;
    @Autowired PlatformTransactionManager manager;
    @Autowired TransactionTemplate transactions;
    @Autowired EntityManagerFactory factory;
    @Autowired OrderRepository orders;
    @Autowired JdbcTemplate db;

    void run() throws Exception {
        // As with open-in-view, the request has read the order before another holder changes it.
        EntityManagerHolder request = new EntityManagerHolder(factory.createEntityManager());
        TransactionSynchronizationManager.bindResource(factory, request);
        Check.equal(orders.findById(1001).orElseThrow().total, 100);
        Check.onAnotherThread(() -> addOne(() -> {})).get();
        addOne(() -> {});
        Check.equal(total(), 102);
        Check.equal(TransactionSynchronizationManager.unbindResource(factory), request);

        addOne(() -> TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronizationAdapter() {
            @Override
            public void afterCommit() {
                throw new IllegalStateException("the mail server is down");
            }
        }));
        Check.equal(total(), 103);

        FencepostException rolledBack = Check.fails(FencepostException.class, () -> {
            addOne(() -> transactions.executeWithoutResult(inner -> inner.setRollbackOnly()));
        });
        Check.equal(rolledBack.code(), "aborted");
        Check.equal(total(), 103);

        // Callbacks before the commit belong to the work.
        Runnable swallowError = () -> Check.fails(DataAccessException.class, () -> db.execute("SELECT 1 / 0"));
        Runnable markRollback = () -> transactions.executeWithoutResult(inner -> inner.setRollbackOnly());
        Check.equal(Check.fails(FencepostException.class, () -> addOneByJdbc(swallowError)).code(), "aborted");
        Check.equal(Check.fails(FencepostException.class, () -> addOneByJdbc(markRollback)).code(), "aborted");
        Check.equal(Check.fails(FencepostException.class, () -> addOne(beforeCommit(markRollback))).code(), "aborted");
        Check.equal(total(), 103);
        addOne(beforeCommit(() -> orders.findById(1001).orElseThrow().total++));
        Check.equal(total(), 105);

        // Spring only logs the error of this callback, and the server would answer its COMMIT with a silent rollback.
        List<String> mails = new ArrayList<>();
        Runnable failLate = beforeCompletion(() -> db.execute("SELECT 1 / 0"), () -> mails.add("sent"));
        Check.equal(Check.fails(FencepostException.class, () -> addOneByJdbc(failLate)).code(), "aborted");
        Check.equal(Check.fails(FencepostException.class, () -> addOne(failLate)).code(), "aborted");
        Check.equal(mails, List.of());
        addOneByJdbc(beforeCompletion(() -> db.update("UPDATE orders SET total = total + 1"), () -> mails.add("sent")));
        Check.equal(mails, List.of("sent"));
        Check.equal(total(), 107);
    }

    void afterCommit() {
        AtomicInteger expected = new AtomicInteger(100);
        Callbacks.afterCommitOf(transactions, () -> {
            addOne(() -> {});
            addOneByJdbc(() -> {});
            Check.fails(ArithmeticException.class, () -> addOne(() -> Math.floorDiv(1, 0)));
            Check.fails(InvalidRequestException.class, () -> addOne(() -> Callbacks.unchecked(() -> addOne(() -> {}))));
            Check.onAnotherThread(() -> Check.equal(total(), expected.addAndGet(2))).get();
        });

        TransactionTemplate jdbc = new TransactionTemplate();
        jdbc.setTransactionManager(new DataSourceTransactionManager(db.getDataSource()));
        Callbacks.afterCommitOf(jdbc, () -> {
            addOneByJdbc(() -> {});
            addOneByJdbc(() -> {}); // by now Spring may report no transaction, although it would still join the old one
            Check.onAnotherThread(() -> Check.equal(total(), expected.addAndGet(2))).get();
        });

        Check.fails(InvalidRequestException.class, () -> transactions.executeWithoutResult(open -> {
            Callbacks.beforeCommit(() -> addOne(() -> {}));
        }));
        Check.equal(total(), 108);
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
