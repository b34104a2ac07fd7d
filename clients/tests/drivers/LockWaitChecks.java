import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.zaxxer.hikari.HikariDataSource;
import fencepost.BusyException;
import fencepost.Fencepost;
import fencepost.Options;
import fencepost.TransactionLock;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.Future;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.postgresql.ds.PGSimpleDataSource;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.transaction.TransactionTimedOutException;

/** Waits in the database that overlap on one connection, or are longer than a timeout of the driver or of Spring. */
final class LockWaitChecks {
    private static final String HELD =
            "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()";

    private final Fencepost locks = Processes.openClient();

    /** The statement timeout splits each wait, so the rounds of the calls alternate. */
    @Test
    void overlaps() throws Exception {
        TransactionLock.of("busy").take(Shop.begin(Shop.URL), Options.tryOnce());
        for (String mode : List.of("extended", "simple")) {
            try (Connection shared = Shop.begin(Shop.URL + "&preferQueryMode=" + mode)) {
                Connection brief = Shop.begin(Shop.URL);
                TransactionLock.of("brief").take(brief, Options.tryOnce());
                Shop.ask(shared, "SET statement_timeout = '4s'");

                Future<?> late = Threads.onAnotherThread(() -> TransactionLock.of("brief").take(shared, Shop.WAIT));
                Threads.eventually(Shop::hasWaiter);
                Shop.together(4, user -> {
                    for (int turn = 0; turn < 20; turn++) {
                        String own = user + "/" + turn;
                        TransactionLock failing = TransactionLock.of(own + "/a", "busy", own + "/b");
                        Options briefly = Options.waitAtMost(Duration.ofMillis(2));
                        BusyException busy = assertThrows(BusyException.class, () -> failing.take(shared, briefly));
                        assertEquals("busy", busy.lock());
                        brief.rollback();
                        TransactionLock.of(own + "/c", own + "/d").take(shared, Options.tryOnce());
                    }
                });
                late.get();
                assertEquals(Integer.toString(1 + 4 * 20 * 2), Shop.ask(shared, HELD));
                shared.rollback();
            }
        }
    }

    @Test
    void driverTimeouts() throws Exception {
        Shop.createOrders("orders/{id}");
        Connection holder = Shop.begin(Shop.URL);
        TransactionLock.of("a").take(holder, Options.tryOnce());
        Shop.ask(holder, "SELECT 1 FROM orders FOR UPDATE");

        List<DataSource> pools = List.of(Shop.pool(Shop.URL + "&socketTimeout=4", 2), withQueryTimeout(4));
        Future<?> waits = Threads.onAnotherThread(() -> Shop.together(4, user -> {
            DataSource pool = pools.get(user % 2);
            if (user <= 2) {
                locks.fenced(pool, List.of(Shop.order(user)), Shop.WAIT, db -> Shop.addOne(db, user));
                return;
            }
            try (Connection connection = pool.getConnection()) {
                connection.setAutoCommit(false);
                TransactionLock.of("a").take(connection, Shop.WAIT);
                connection.commit();
            }
        }));
        String waiters = "SELECT count(*) FROM pg_locks WHERE NOT granted";
        Threads.eventually(() -> waits.isDone() || Shop.send(waiters).equals("4"));
        Thread.sleep(5500);
        holder.rollback();
        waits.get();
        assertEquals(List.of(1, 1), List.of(Shop.total(1), Shop.total(2)));
    }

    @Test
    void springTimeout() throws Exception {
        TransactionLock.of("a").take(Shop.begin(Shop.URL), Options.tryOnce());
        HikariDataSource pool = Shop.pool(Shop.URL, 1);
        TransactionTemplate transactions = new TransactionTemplate();
        transactions.setTransactionManager(new DataSourceTransactionManager(pool));
        transactions.setTimeout(2);

        assertThrows(TransactionTimedOutException.class, () -> transactions.executeWithoutResult(open -> {
            TransactionLock.of("a", "b", "c").take(pool, Options.waitAtMost(Duration.ofSeconds(20)));
        }));
        assertEquals("0", Shop.ask(pool.getConnection(), HELD));
    }

    /** Debian's pgjdbc lacks the option queryTimeout, so this does the same: it gives each statement a timeout. */
    @SuppressWarnings("serial")
    private static DataSource withQueryTimeout(int seconds) {
        PGSimpleDataSource pool = new PGSimpleDataSource() {
            @Override
            public Connection getConnection() throws SQLException {
                Connection connection = super.getConnection();
                Class<?>[] types = {Connection.class};
                return (Connection) Proxy.newProxyInstance(getClass().getClassLoader(), types, (self, method, args) -> {
                    Object result = method.invoke(connection, args);
                    if (result instanceof Statement statement) {
                        statement.setQueryTimeout(seconds);
                    }
                    return result;
                });
            }
        };
        pool.setUrl("jdbc:" + Shop.URL);
        return pool;
    }
}
