import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.zaxxer.hikari.HikariDataSource;
import fencepost.FencedRow;
import fencepost.FencedWork;
import fencepost.Fencepost;
import fencepost.Job;
import fencepost.Options;
import fencepost.StaleException;
import java.sql.Connection;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.postgresql.ds.PGSimpleDataSource;

/** What fenced does with its transaction if the lease is lost while the work is still pending. */
final class LossChecks {
    private static final List<FencedRow> FIRST = List.of(Shop.order(1));
    private static final Options PATIENT = Options.waitAtMost(Duration.ofSeconds(20));

    final Fencepost locks = Fencepost.open("memory:losses");

    /** Calls fenced for the first order, through a pool of one connection. */
    interface Call {
        void run(Options options, FencedWork<Object, Exception> work) throws Exception;
    }

    /** Adds one to the first order, and sends that write at once. */
    interface Write {
        Object run(Connection db) throws Exception;
    }

    @Test
    void pendingWork() throws Exception {
        Shop.createOrders("orders/{id}");
        for (DataSource pool : List.of(unpooled(), Shop.pool(Shop.URL, 1))) {
            loseDuring((options, work) -> locks.fenced(pool, FIRST, options, work), db -> Shop.addOne(db, 1));
        }
    }

    /** By default, this pool never tests a connection. */
    @Test
    void tomcatPool() throws Exception {
        Shop.createOrders("orders/{id}");
        var pool = new org.apache.tomcat.jdbc.pool.DataSource();
        pool.setDriverClassName("org.postgresql.Driver");
        pool.setUrl("jdbc:" + Shop.URL);
        pool.setMaxActive(1);
        loseDuring((options, work) -> locks.fenced(pool, FIRST, options, work), db -> Shop.addOne(db, 1));
    }

    @Test
    void workThatWaitsForItself() throws Exception {
        Shop.createOrders("orders/{id}");
        HikariDataSource pool = Shop.pool(Shop.URL, 2);
        Future<?> call = Threads.onAnotherThread(() -> locks.fenced(pool, FIRST, PATIENT, db -> {
            Shop.addOne(db, 1);
            try (Connection forgotten = pool.getConnection()) {
                return Shop.addOne(forgotten, 1);
            }
        }));
        Threads.eventually(Shop::hasWaiter);
        locks.testing().endLease("orders/1");

        Threads.eventually(call::isDone);
        assertInstanceOf(StaleException.class, Threads.failureOf(call));
        assertEquals(0, Shop.total(1));
    }

    /** The connection belongs to somebody else by then. */
    @Test
    void lossAfterCall() throws Exception {
        Shop.createOrders("orders/{id}");
        HikariDataSource pool = Shop.pool(Shop.URL, 1);
        for (int divisor : List.of(1, 0)) {
            Options under = PATIENT.lease(locks.lock("orders/1", PATIENT.checkManually()));
            ignoreFailure(() -> locks.fenced(pool, FIRST, under, db -> Shop.addOne(db, 1) / divisor));
            try (Connection next = pool.getConnection()) {
                locks.testing().endLease("orders/1");
                Shop.ask(next, "SELECT 1");
            }
        }
        assertEquals(1, Shop.total(1));
    }

    @Test
    void stop() throws Exception {
        Shop.createOrders("orders/{id}");
        CountDownLatch hasWritten = new CountDownLatch(1);
        Job leader = locks.lead("orders/1", "first", PATIENT, leadership -> {
            locks.fenced(unpooled(), FIRST, PATIENT.lease(leadership), db -> {
                Shop.addOne(db, 1);
                hasWritten.countDown();
                assertThrows(InterruptedException.class, new CountDownLatch(1)::await);
                return Shop.addOne(db, 1);
            });
        });
        hasWritten.await();
        leader.close();
        assertEquals(2, Shop.total(1));
    }

    /** The pool has one connection, so each call gets that of the last, if the pool has kept it. */
    void loseDuring(Call call, Write write) throws Exception {
        for (boolean passesLease : List.of(false, true)) {
            try (Connection blocker = Shop.begin(Shop.URL)) {
                Shop.ask(blocker, "SELECT pg_advisory_xact_lock(1)");
                loseWhile(call, write, passesLease, "SELECT 1");
                loseWhile(call, write, passesLease, "SELECT pg_advisory_xact_lock(1)");
            }
        }
    }

    /** The work writes, sends {@code statement}, and then stays pending until the next holder has committed. */
    private void loseWhile(Call call, Write write, boolean passesLease, String statement) throws Exception {
        int before = Shop.total(1);
        Options options = passesLease ? PATIENT.lease(locks.lock("orders/1", PATIENT.checkManually())) : PATIENT;
        CompletableFuture<Void> hasWritten = new CompletableFuture<>();
        CompletableFuture<Void> isReplaced = new CompletableFuture<>();
        Future<?> first = Threads.onAnotherThread(() -> call.run(options, db -> {
            write.run(db);
            hasWritten.complete(null);
            ignoreFailure(() -> Shop.ask(db, statement));
            isReplaced.join();
            ignoreFailure(() -> Shop.ask(db, "UPDATE orders SET total = 1000 WHERE id = 1"));
            ignoreFailure(() -> write.run(db));
            return null;
        }));
        hasWritten.get(60, TimeUnit.SECONDS);
        Threads.eventually(() -> !statement.contains("lock") || Shop.hasWaiter());
        locks.testing().endLease("orders/1");

        locks.fenced(unpooled(), FIRST, PATIENT, db -> Shop.addOne(db, 1));
        isReplaced.complete(null);
        assertEquals("lost", assertInstanceOf(StaleException.class, Threads.failureOf(first)).code());
        call.run(PATIENT, write::run);
        assertEquals(before + 2, Shop.total(1));
    }

    private static void ignoreFailure(Threads.Step step) {
        try {
            step.run();
        } catch (Exception isClosed) {
            // Work that swallows its errors must not get any further either.
        }
    }

    private static DataSource unpooled() {
        PGSimpleDataSource source = new PGSimpleDataSource();
        source.setUrl("jdbc:" + Shop.URL);
        return source;
    }
}
