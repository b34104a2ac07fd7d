import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;

import fencepost.BusyException;
import fencepost.Options;
import fencepost.TransactionLock;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;

/** How a transaction lock waits, on the database in {@code DATABASE_URL}. */
final class TransactionLockChecks {
    private static final String URL = "jdbc:" + Shop.URL;
    private static final TransactionLock LOCK = TransactionLock.of("a");

    @Test
    void waits() throws Exception {
        Connection holder = begin(URL);
        LOCK.take(holder, Options.tryOnce());
        leaveAtInterrupt(holder, begin(URL));

        Future<?> first = Threads.onAnotherThread(() -> LOCK.take(begin(URL), Options.waitForever()));
        while (!hasWaiter(holder)) {
            Thread.sleep(20);
        }
        // Like a waiter in Python, this one never leaves the queue.
        Threads.onAnotherThread(() -> begin(URL).createStatement().execute("SELECT pg_advisory_xact_lock("
                + "classid::bigint << 32 | objid::bigint) FROM pg_locks WHERE granted AND locktype = 'advisory'"));

        Options longerThanTheSocket = Options.waitAtMost(Duration.ofSeconds(4));
        assertThrows(BusyException.class, () -> LOCK.take(begin(URL + "&socketTimeout=3"), longerThanTheSocket));
        holder.commit();
        first.get(10, TimeUnit.SECONDS);

        Thread main = Thread.currentThread();
        Threads.onAnotherThread(() -> {
            Thread.sleep(500);
            main.interrupt();
        });
        assertThrows(InterruptedException.class, () -> LOCK.take(holder, Options.waitAtMost(Duration.ofSeconds(30))));
        assertFalse(Thread.interrupted(), "the interrupt was reported twice");
        holder.rollback();
    }

    private static void leaveAtInterrupt(Connection holder, Connection waiter) throws Exception {
        CompletableFuture<Thread> thread = new CompletableFuture<>();
        Future<?> wait = Threads.onAnotherThread(() -> {
            thread.complete(Thread.currentThread());
            LOCK.take(waiter, Options.waitForever());
        });
        while (!hasWaiter(holder)) {
            Thread.sleep(20);
        }

        thread.get().interrupt();
        assertInstanceOf(InterruptedException.class, Threads.failureOf(wait));
        assertFalse(hasWaiter(holder), "the interrupted thread is still in the queue");
        waiter.rollback();
    }

    private static boolean hasWaiter(Connection connection) throws SQLException {
        return connection.createStatement().executeQuery("SELECT 1 FROM pg_locks WHERE NOT granted").next();
    }

    private static Connection begin(String url) throws SQLException {
        Connection connection = DriverManager.getConnection(url);
        connection.setAutoCommit(false);
        return connection;
    }
}
