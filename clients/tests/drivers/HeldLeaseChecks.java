import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import fencepost.BusyException;
import fencepost.FencedRow;
import fencepost.FencedWork;
import fencepost.Fencepost;
import fencepost.FencepostException;
import fencepost.InvalidRequestException;
import fencepost.Job;
import fencepost.Leadership;
import fencepost.Lease;
import fencepost.Options;
import fencepost.Several;
import fencepost.StaleException;
import java.sql.Connection;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;

/** Calls of fenced under a lease that the caller already holds. */
final class HeldLeaseChecks {
    private static final List<FencedRow> FIRST = List.of(Shop.order(1));
    private static final FencedWork<Object, RuntimeException> NO_WORK = db -> {
        throw new AssertionError("the work has run");
    };

    private final Fencepost locks = Processes.openClient();
    private final HikariDataSource pool = Shop.pool(Shop.URL, 2);

    HeldLeaseChecks() {
        Shop.createOrders("orders/{id}");
    }

    @Test
    void holders() throws Exception {
        try (Several both = locks.several(List.of("orders/1", "orders/2"), Shop.WAIT)) {
            List<FencedRow> rows = List.of(Shop.order(2), Shop.order(1));
            locks.fenced(pool, rows, Shop.WAIT.lease(both), db -> Shop.addOne(db, 1) + Shop.addOne(db, 2));
            assertEquals(Long.toString(both.fence("orders/2")), Shop.send("SELECT fence FROM orders WHERE id = 2"));
            assertEquals(1, locks.holders("orders/1").size());
        }
        CompletableFuture<Object> done = new CompletableFuture<>();
        try (Job job = locks.schedule("orders/1", "* * * * * *", run -> done.complete(done.isDone() || addOne(run)))) {
            done.get();
        }
        assertEquals(List.of(2, 1), List.of(Shop.total(1), Shop.total(2)));
    }

    /** With so long a TTL, the first leader doesn't learn of its loss. */
    @Test
    void deposedLeader() throws Exception {
        Leadership first = locks.campaign("orders/1", "first", Shop.WAIT.ttl(Duration.ofHours(1)).onLoss(loss -> {}));
        StaleException duringWork = assertThrows(StaleException.class, () -> {
            locks.fenced(pool, FIRST, Shop.WAIT.lease(first), db -> {
                Processes.cli("break orders/1");
                Threads.onAnotherThread(() -> {
                    try (Leadership second = locks.campaign("orders/1", "second", Shop.WAIT)) {
                        addOne(second);
                    }
                }).get();
                return Shop.addOne(db, 1);
            });
        });
        assertFalse(duringWork.getMessage().contains("repeat"), duringWork.getMessage());

        Threads.Step again = () -> locks.fenced(pool, FIRST, Shop.WAIT.lease(first), NO_WORK);
        assertEquals("stale", assertThrows(StaleException.class, again::run).code());
        assertEquals(1, Shop.total(1));
    }

    /** Through one pool, the calls wait in the client, and through two, in the database. */
    @Test
    void overlaps() throws Exception {
        List<DataSource> pools = List.of(pool, Shop.pool(Shop.URL, 2));
        try (Lease lease = locks.lock("orders/1", Shop.WAIT)) {
            Shop.together(6, user -> {
                for (int turn = 0; turn < 10; turn++) {
                    locks.fenced(pools.get(user % 2), FIRST, Shop.WAIT.lease(lease), db -> Shop.addOne(db, 1));
                }
            });
            assertEquals(60, Shop.total(1));

            locks.fenced(pool, FIRST, Shop.WAIT.lease(lease), db -> {
                Shop.together(2, user -> assertEquals("orders/1", assertThrows(BusyException.class, () -> {
                    locks.fenced(pools.get(user % 2), FIRST, Options.tryOnce().lease(lease), NO_WORK);
                }).lock()));
                return null;
            });
        }
    }

    @Test
    void refusals() throws Exception {
        try (Lease lease = locks.lock("orders/1", Shop.WAIT)) {
            Options under = Shop.WAIT.lease(lease);
            for (DataSource inner : List.of(pool, Shop.pool(Shop.URL, 1))) {
                refuses("is inside another one", () -> {
                    locks.fenced(pool, FIRST, under, db -> locks.fenced(inner, FIRST, under, NO_WORK));
                });
            }
            refuses("is that of orders/1", () -> locks.fenced(pool, List.of(Shop.order(2)), under, NO_WORK));
            refuses("takes no lock", () -> locks.fenced(pool, FIRST, under.ttl(Duration.ofMinutes(1)), NO_WORK));
            refuses("only fenced", () -> locks.lock("other", under));
            refuses("only fenced", () -> locks.several(List.of("a", "b"), Shop.WAIT.setup(db -> {})));
            addOne(lease);
            lease.close();
            assertThrows(StaleException.class, () -> locks.fenced(pool, FIRST, under, NO_WORK));
        }
        for (Options together : List.of(Shop.WAIT.shared(), Shop.WAIT.permits(1, 2))) {
            try (Lease lease = locks.lock("orders/1", together)) {
                refuses("reader or permit", () -> addOne(lease));
            }
            try (Several both = locks.several(List.of("orders/1", "orders/2"), together)) {
                refuses("reader or permit", () -> locks.fenced(pool, FIRST, Shop.WAIT.lease(both), NO_WORK));
            }
        }
        try (Fencepost plain = Fencepost.open(System.getenv("FENCEPOST_STORE").replace("?fence=clock", ""));
                Lease lease = plain.lock("orders/3", Shop.WAIT)) {
            Threads.Step call = () -> plain.fenced(pool, List.of(Shop.order(3)), Shop.WAIT.lease(lease), NO_WORK);
            assertEquals("unsupported", assertThrows(FencepostException.class, call::run).code());
        }
    }

    /** An interrupt would close the socket of a virtual thread, which would then not learn the outcome. */
    @Test
    void lossDuringCommit() throws Exception {
        Shop.send("CREATE FUNCTION gate() RETURNS trigger LANGUAGE plpgsql "
                + "AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END'; "
                + "CREATE CONSTRAINT TRIGGER gate AFTER UPDATE OF total ON orders INITIALLY DEFERRED "
                + "FOR EACH ROW EXECUTE FUNCTION gate()");
        try (Fencepost memory = Fencepost.open("memory:commit"); Connection gate = Shop.begin(Shop.URL)) {
            for (int id : List.of(1, 2)) {
                String name = "orders/" + id;
                Shop.ask(gate, "SELECT pg_advisory_xact_lock(1)");
                CompletableFuture<Thread> holder = new CompletableFuture<>();
                Future<?> call = Threads.onAnotherThread(() -> {
                    holder.complete(Thread.currentThread());
                    Options options = id == 1
                            ? Shop.WAIT.lease(memory.lock(name, Shop.WAIT))
                            : Shop.WAIT.lease(memory.several(List.of(name, "other"), Shop.WAIT));
                    memory.fenced(pool, List.of(Shop.order(id)), options, db -> Shop.addOne(db, id));
                    assertTrue(Thread.interrupted(), "the loss has not interrupted the holder after the commit");
                });
                Threads.eventually(Shop::hasWaiter);
                memory.testing().endLease(name);
                assertFalse(holder.get().isInterrupted(), "the loss has interrupted the commit");
                gate.rollback();
                call.get();
                assertEquals(1, Shop.total(id));
            }
        }
    }

    private boolean addOne(Lease lease) throws Exception {
        return locks.fenced(pool, FIRST, Shop.WAIT.lease(lease), db -> Shop.addOne(db, 1)) == 1;
    }

    private static void refuses(String reason, Threads.Step call) {
        String message = assertThrows(InvalidRequestException.class, call::run).getMessage();
        assertTrue(message.contains(reason), message);
    }
}
