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

/** How a transaction lock waits, on the database in the first argument. */
final class TransactionLockChecks {
    private static final TransactionLock LOCK = TransactionLock.of("a");

    public static void main(String[] args) throws Exception {
        Connection holder = begin(args[0]);
        LOCK.take(holder, Options.tryOnce());
        leaveAtInterrupt(holder, begin(args[0]));

        Future<?> first = Check.onAnotherThread(() -> LOCK.take(begin(args[0]), Options.waitForever()));
        while (!hasWaiter(holder)) {
            Thread.sleep(20);
        }
        // Like a waiter in Python, this one never leaves the queue.
        Check.onAnotherThread(() -> begin(args[0]).createStatement().execute("SELECT pg_advisory_xact_lock("
                + "classid::bigint << 32 | objid::bigint) FROM pg_locks WHERE granted AND locktype = 'advisory'"));

        Options longerThanTheSocket = Options.waitAtMost(Duration.ofSeconds(4));
        Check.fails(BusyException.class, () -> LOCK.take(begin(args[0] + "&socketTimeout=3"), longerThanTheSocket));
        holder.commit();
        first.get(10, TimeUnit.SECONDS);

        Thread main = Thread.currentThread();
        Check.onAnotherThread(() -> {
            Thread.sleep(500);
            main.interrupt();
        });
        Check.fails(InterruptedException.class, () -> LOCK.take(holder, Options.waitAtMost(Duration.ofSeconds(30))));
        Check.that(!Thread.interrupted(), "the interrupt was reported twice");
        holder.rollback();
    }

    private static void leaveAtInterrupt(Connection holder, Connection waiter) throws Exception {
        CompletableFuture<Thread> thread = new CompletableFuture<>();
        Future<?> wait = Check.onAnotherThread(() -> {
            thread.complete(Thread.currentThread());
            LOCK.take(waiter, Options.waitForever());
        });
        while (!hasWaiter(holder)) {
            Thread.sleep(20);
        }

        thread.get().interrupt();
        Check.fails(InterruptedException.class, wait::get);
        Check.that(!hasWaiter(holder), "the interrupted thread is still in the queue");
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
