import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import fencepost.Fencepost;
import fencepost.FencepostException;
import fencepost.InvalidRequestException;
import fencepost.OnceKeys;
import fencepost.Options;
import fencepost.ResultType;
import fencepost.TransactionWork;
import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import org.junit.jupiter.api.Test;

/** transactionOnce on plain JDBC, beyond the shared cases. */
final class TransactionOnceChecks {
    private static final Options NOW = Options.tryOnce();

    private final Fencepost locks = Processes.openClient();
    private final OnceKeys keys = new OnceKeys();
    private final HikariDataSource pool = Shop.pool(Shop.URL, 8);

    TransactionOnceChecks() {
        Shop.send("CREATE TABLE ledger (id serial, entry int)");
    }

    /** The hosts create the table at the same time, and every second transaction rolls back. */
    @Test
    void crowd() throws Exception {
        Shop.together(8, host -> keys.createOnceTable(pool));
        Shop.together(8, user -> {
            for (int key = 0; key < 20; key++) {
                try (Connection db = pool.getConnection()) {
                    db.setAutoCommit(false);
                    String id = call(db, "order/" + key, Shop.WAIT, insert(key));
                    assertEquals(Integer.toString(key), Shop.ask(db, "SELECT entry FROM ledger WHERE id = " + id));
                    if (user % 2 == 0) {
                        db.commit();
                    }
                }
            }
        });
        assertEquals("20 20", Shop.send("SELECT count(*) || ' ' || count(DISTINCT entry) FROM ledger"));
    }

    /** The wait outlasts the driver's timeout, and an interrupt ends it. */
    @Test
    void waits() throws Exception {
        keys.createOnceTable(pool);
        try (Connection first = Shop.begin(Shop.URL); Connection retry = Shop.begin(Shop.URL + "&socketTimeout=2")) {
            String id = call(first, "a", NOW, insert(1));
            Future<?> waiter = Threads.onAnotherThread(() -> assertEquals(id, call(retry, "a", Shop.WAIT, insert(2))));
            Threads.eventually(Shop::hasWaiter);
            Thread.sleep(2500);
            first.commit();
            waiter.get();

            call(first, "b", NOW, insert(3));
            Thread main = Thread.currentThread();
            Threads.onAnotherThread(() -> {
                Threads.eventually(Shop::hasWaiter);
                main.interrupt();
            });
            assertThrows(InterruptedException.class, () -> call(retry, "b", Shop.WAIT, insert(4)));
        }
    }

    /** If the savepoints of the threads interleaved, a failure would undo the work of another. */
    @Test
    void sharedConnection() throws Exception {
        keys.createOnceTable(pool);
        try (Connection db = Shop.begin(Shop.URL)) {
            Shop.together(6, user -> {
                Threads.Step call = () -> call(db, "key/" + user, NOW, own -> {
                    String id = insert(user).run(own);
                    Thread.sleep(50);
                    return id + 1 / (user % 2);
                });
                if (user % 2 == 0) {
                    assertThrows(ArithmeticException.class, call::run);
                } else {
                    call.run();
                }
            });
            db.commit();
        }
        assertEquals("1 3 5", entries());
    }

    @Test
    void mistakes() throws Exception {
        keys.createOnceTable(pool);
        try (Connection db = Shop.begin(Shop.URL)) {
            assertThrows(InvalidRequestException.class, () -> call(db, "committed", NOW, own -> {
                insert(1).run(own);
                own.commit();
                return insert(2).run(own);
            }));
            db.commit();
            assertEquals(410, statusOf(() -> call(db, "committed", NOW, insert(3))));
            assertEquals(0, statusOf(() -> call(db, "a", NOW, own -> call(own, "committed", NOW, insert(4)))));
            assertEquals(400, statusOf(() -> call(db, "a\n", NOW, insert(5))));
            assertEquals(0, statusOf(() -> call(db, "a", NOW.ttl(Duration.ofSeconds(1)), insert(6))));
            assertEquals(0, statusOf(() -> call(db, "a", NOW.keepFor(Duration.ZERO), insert(6))));
            assertThrows(InvalidRequestException.class, () -> keys.transactionOnce(db, "a", Object.class, NOW, own -> {
                insert(7).run(own);
                return new CompletableFuture<>();
            }));
            assertThrows(InvalidRequestException.class, () -> keys.transactionOnce(db, "a", Object.class, NOW,
                    own -> List.of(insert(8).run(own)).stream()));
            assertThrows(InvalidRequestException.class, () -> call(db, "b", NOW.payload("\ud800"), insert(9)));
            assertThrows(InvalidRequestException.class, () -> keys.transactionOnce(db, "a", List.class, NOW, null));
            call(db, "a", NOW, own -> locks.once("outside", String.class, NOW.inTransaction(), lease -> "sent"));
            db.commit();
        }
        assertEquals("1", entries());
        assertEquals("sent", locks.once("outside", String.class, NOW, lease -> "again"));
    }

    /** Beyond five uses of a statement, the driver prepares it on the server, and reads binary values. */
    @Test
    void values() throws Exception {
        OnceKeys other = keys.table("public.Other-Keys");
        other.createOnceTable(pool);
        var type = new ResultType<List<Payment>>() {};
        List<Payment> result = List.of(new ResultChecks.Paid("é"));
        List<String> modes = List.of("", "&autosave=always", "&autosave=conservative", "&preferQueryMode=simple");
        for (String mode : modes) {
            try (Connection db = Shop.begin(Shop.URL + mode)) {
                assertThrows(InvalidRequestException.class, () -> call(db, "no table", NOW, insert(1)));
                for (int round = 0; round < 8; round++) {
                    Options set = NOW.payload(new LinkedHashSet<>(List.of("b", "a")));
                    assertTrue(other.transactionOnce(db, "set" + round, type, set, own -> result) == result, "a copy");
                    Options list = NOW.payload(List.of("a", "b"));
                    assertEquals(result, other.transactionOnce(db, "set" + round, type, list, null));
                    assertThrows(SQLException.class, () -> other.transactionOnce(db, "failing", String.class, NOW,
                            own -> insert(1).run(own) + Shop.ask(own, "SELECT 1 / 0")));
                }
                Options bytes = NOW.payload("é".getBytes(StandardCharsets.UTF_8));
                other.transactionOnce(db, "bytes", int.class, bytes, own -> 1);
                assertEquals(1, other.transactionOnce(db, "bytes", int.class, NOW.payload("é"), own -> 2));
                assertEquals("0", Shop.ask(db, "SELECT count(*) FROM ledger"));
            }
        }
    }

    /** One call in eight cleans up, so 200 calls fail to do so once in 10^11 runs. */
    @Test
    void oldKeys() throws Exception {
        keys.createOnceTable(pool);
        Shop.send("INSERT INTO fencepost_requests VALUES ('old', NULL, '1', now() - interval '1 hour')");
        try (Connection db = Shop.begin(Shop.URL)) {
            for (int key = 0; key < 200; key++) {
                call(db, "key/" + key, NOW.keepFor(Duration.ofDays(7)), own -> "");
            }
            db.commit();
        }
        assertEquals("200 true", Shop.send("SELECT count(*) || ' ' || bool_and(kept_until > now() + '6 days') "
                + "FROM fencepost_requests"));
    }

    /** A retry follows each cut, wherever it comes. */
    @Test
    void cuts() throws Exception {
        keys.createOnceTable(pool);
        Wire wire = new Wire();
        int requests = 5; // three are ours, beside the work's statement and the commit
        int entry = 0;
        for (int request = 1; request <= requests; request++) {
            for (Wire.Cut cut : Wire.Cut.values()) {
                int own = ++entry;
                try (Connection db = Shop.begin(wire.url)) {
                    wire.cutAt(request, cut);
                    assertThrows(SQLException.class, () -> placeOrder(db, own));
                }
                wire.cutAt(0, null);
                try (Connection db = Shop.begin(wire.url)) {
                    placeOrder(db, own);
                }
            }
        }
        assertEquals(entry + " " + entry, Shop.send("SELECT count(*) || ' ' || count(DISTINCT entry) FROM ledger"));

        try (Connection db = Shop.begin(wire.url)) {
            wire.cutAt(0, null);
            placeOrder(db, 0);
            assertEquals(requests, wire.requests.get());
        }
    }

    private void placeOrder(Connection db, int entry) throws Exception {
        call(db, "order/" + entry, Shop.WAIT, insert(entry));
        db.commit();
    }

    static String entries() {
        return Shop.send("SELECT coalesce(string_agg(entry::text, ' ' ORDER BY entry), '') FROM ledger");
    }

    private String call(Connection db, String key, Options options, TransactionWork<String, Exception> work)
            throws Exception {
        return keys.transactionOnce(db, key, String.class, options, work);
    }

    private static TransactionWork<String, Exception> insert(int entry) {
        return db -> Shop.ask(db, "INSERT INTO ledger (entry) VALUES (" + entry + ") RETURNING id");
    }

    private static int statusOf(Threads.Step call) {
        return assertThrows(FencepostException.class, call::run).httpStatus().orElse(0);
    }
}
