import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import fencepost.BusyException;
import fencepost.FencedRow;
import fencepost.Fencepost;
import fencepost.FencepostException;
import fencepost.InvalidRequestException;
import fencepost.Lease;
import fencepost.Options;
import fencepost.StaleException;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.postgresql.ds.PGSimpleDataSource;

/** What fenced does before the work begins. The statements in {@code RESET} reset the database. */
final class FencedMistakes {
    private static final FencedRow ORDER = FencedRow.of("orders/1001", "orders").key("id", 1001);
    private static final Options WAIT = Options.waitAtMost(Duration.ofSeconds(20));
    private static final PGSimpleDataSource POOL = new PGSimpleDataSource();

    @Test
    void beforeTheWork() throws Exception {
        POOL.setUrl("jdbc:" + Shop.URL);
        try (Fencepost locks = open("memory:first")) {
            refuseWrongRows(locks);
            stopAtInterrupt(locks);
            comeLate(locks);
            try (Lease outer = locks.lock("orders/1001", WAIT)) {
                Options briefly = Options.waitAtMost(Duration.ofMillis(300));
                assertThrows(BusyException.class, () -> locks.fenced(POOL, List.of(ORDER), briefly, db -> 0));
            }
        }
        try (Fencepost locks = open("memory:second"); Connection other = POOL.getConnection()) {
            assertEquals("foreign-fence", assertThrows(FencepostException.class, () -> fence(locks, ORDER)).code());
            other.createStatement().execute(System.getenv("RESET"));
            fence(locks, ORDER);
        }
    }

    private static void refuseWrongRows(Fencepost locks) {
        FencedRow keyless = FencedRow.of("orders/1001", "orders");
        assertThrows(InvalidRequestException.class, () -> ORDER.key("id", 2));
        assertThrows(InvalidRequestException.class, () -> keyless.key("id", 9007199254740993d));
        for (FencedRow row : List.of(keyless.key("orderId", 1), FencedRow.of("orders/1", "Orders").key("id", 1))) {
            String message = assertThrows(InvalidRequestException.class, () -> fence(locks, row)).getMessage();
            assertTrue(message.contains("as the database spells them"), message);
        }
    }

    private static void stopAtInterrupt(Fencepost locks) throws SQLException {
        try (Connection paused = POOL.getConnection()) {
            paused.createStatement().execute("BEGIN; SELECT FROM orders FOR UPDATE");
            Thread main = Thread.currentThread();
            Threads.onAnotherThread(() -> {
                Thread.sleep(1500);
                main.interrupt();
            });
            assertThrows(InterruptedException.class, () -> fence(locks, ORDER));
        }
    }

    /** This holder gets its connection only after the next one has come and gone. */
    private static void comeLate(Fencepost locks) {
        @SuppressWarnings("serial")
        PGSimpleDataSource slow = new PGSimpleDataSource() {
            @Override
            public Connection getConnection() throws SQLException {
                locks.testing().endLease("orders/1001");
                try {
                    Threads.onAnotherThread(() -> fence(locks, ORDER)).get();
                } catch (Exception error) {
                    throw new AssertionError(error);
                }
                return POOL.getConnection();
            }
        };
        assertEquals("stale",
                assertThrows(StaleException.class, () -> locks.fenced(slow, List.of(ORDER), WAIT, db -> 0)).code());
    }

    private static void fence(Fencepost locks, FencedRow row) throws Exception {
        locks.fenced(POOL, List.of(row), WAIT, db -> 0);
    }

    private static Fencepost open(String store) {
        return Fencepost.builder(store).program(Path.of(System.getenv("FENCEPOST"))).open();
    }
}
