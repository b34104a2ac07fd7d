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
import java.lang.reflect.Proxy;
import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.ArrayList;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Flow;
import java.util.concurrent.Future;
import org.junit.jupiter.api.Test;

/** transactionOnce on plain JDBC, beyond the shared cases. */
final class TransactionOnceChecks {
    private static final Options NOW = Options.tryOnce();
    private static final String OLD_KEY =
            "INSERT INTO fencepost_requests VALUES ('old', NULL, '1', now() - interval '1 h')";
    /** One call in 32 removes old keys, so this many fail to do so once in 10^9 runs. */
    private static final int MANY = 650;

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

    /** The first caller rolls back, so the waiter gets the key. Its transaction is still open when the third calls. */
    @Test
    void failureAfterWait() throws Exception {
        keys.createOnceTable(pool);
        try (Connection first = Shop.begin(Shop.URL); Connection retry = Shop.begin(Shop.URL)) {
            call(first, "a", NOW, insert(1));
            Future<?> waiter = Threads.onAnotherThread(() -> assertThrows(ArithmeticException.class,
                    () -> call(retry, "a", Shop.WAIT, own -> insert(2).run(own) + Math.toIntExact(Long.MAX_VALUE))));
            Threads.eventually(Shop::hasWaiter);
            first.rollback();
            waiter.get();

            call(first, "a", NOW, insert(3));
            first.commit();
        }
        assertEquals("3", entries());
    }

    /** The trigger writes between two of the call's requests, as another thread could. */
    @Test
    void writeDuringRepeat() throws Exception {
        keys.createOnceTable(pool);
        try (Connection db = Shop.begin(Shop.URL)) {
            call(db, "a", NOW, insert(1));
            db.commit();
            Shop.send("CREATE FUNCTION write() RETURNS trigger LANGUAGE plpgsql "
                    + "AS 'BEGIN INSERT INTO ledger (entry) VALUES (2); RETURN NULL; END'; "
                    + "CREATE TRIGGER write BEFORE INSERT ON fencepost_requests EXECUTE FUNCTION write()");
            call(db, "a", NOW, null);
            db.commit();
        }
        assertEquals("1 2", entries());
    }

    /** With autosave, the driver revives the transaction after the rollback to the missing savepoint has failed. */
    @Test
    void workThatCannotBeUndone() throws Exception {
        keys.createOnceTable(pool);
        try (Connection db = Shop.begin(Shop.URL + "&autosave=always")) {
            Shop.ask(db, "SAVEPOINT earlier");
            assertThrows(InvalidRequestException.class,
                    () -> call(db, "a", NOW, own -> Shop.ask(own, "ROLLBACK TO earlier") + insert(1).run(own)));
            assertThrows(SQLException.class, db::commit);
        }
        try (Connection db = Shop.begin(Shop.URL)) {
            assertThrows(InvalidRequestException.class, () -> call(db, "a", NOW,
                    own -> Shop.ask(own, "DELETE FROM fencepost_requests") + insert(2).run(own)));
            Threads.failureOf(Threads.onAnotherThread(db::commit));
        }
        assertEquals("", entries());
    }

    /** The test expects a warning for each key, which names this method. */
    @Test
    void resultsThatCannotBeStored() throws Exception {
        keys.createOnceTable(pool);
        List<Object> cycle = new ArrayList<>();
        cycle.add(Map.of("parent", cycle));
        Map<String, Object> results = Map.of("cycle", cycle, "long", "x".repeat(300_000));
        try (Connection db = Shop.begin(Shop.URL)) {
            for (String key : results.keySet()) {
                Object own = results.get(key);
                assertTrue(own == locks.once(key, Object.class, NOW, lease -> own), "a copy");
                assertTrue(own == keys.transactionOnce(db, key, Object.class, NOW, same -> {
                    insert(1).run(same);
                    return own;
                }), "a copy");
                db.commit();
                assertEquals(410, statusOf(() -> locks.once(key, Object.class, NOW, null)));
                assertEquals(410, statusOf(() -> call(db, key, NOW, null)));
            }
        }
        assertEquals("1 1", entries());
    }

    /** A processor is a subscriber too, like a subject of RxJava, but what it passes on has yet to run. */
    @Test
    void publishers() throws Exception {
        keys.createOnceTable(pool);
        Shop.createOrders("orders/{id}");
        Object lazy = Proxy.newProxyInstance(null, new Class<?>[] {Flow.Processor.class}, (self, method, all) -> null);
        try (Connection db = Shop.begin(Shop.URL)) {
            List<Threads.Step> calls = List.of(
                    () -> locks.withLock("a", NOW, lease -> lazy),
                    () -> locks.once("a", Object.class, NOW, lease -> lazy),
                    () -> keys.transactionOnce(db, "a", Object.class, NOW, own -> lazy),
                    () -> locks.fenced(pool, List.of(Shop.order(1)), NOW, own -> lazy));
            for (Threads.Step call : calls) {
                assertTrue(assertThrows(InvalidRequestException.class, call::run).getMessage().contains("subscribes"));
            }
            assertEquals("ran", locks.once("a", String.class, NOW, lease -> "ran"));
            assertEquals("ran", call(db, "a", NOW, own -> "ran"));
        }
    }

    /** On a virtual thread, the interrupt would close the socket at the first statement after the work. */
    @Test
    void interruptedWork() throws Exception {
        keys.createOnceTable(pool);
        Shop.createOrders("orders/{id}");
        TransactionWork<String, Exception> work = own -> {
            insert(1).run(own);
            Thread.currentThread().interrupt();
            return "done";
        };
        Threads.onAnotherThread(() -> {
            try (Connection db = Shop.begin(Shop.URL)) {
                assertEquals("done true", call(db, "a", NOW, work) + " " + Thread.interrupted());
                db.commit();
                assertEquals("done", call(db, "a", NOW, null));
            }
            String result = locks.fenced(pool, List.of(Shop.order(101).missingOk()), NOW, work::run);
            assertEquals("done true", result + " " + Thread.interrupted());
        }).get();
        assertEquals("1 1", entries());
    }

    @Test
    void keptForGood() throws Exception {
        keys.createOnceTable(pool);
        Options forGood = NOW.keepFor(ChronoUnit.FOREVER.getDuration());
        try (Connection db = Shop.begin(Shop.URL)) {
            assertEquals(call(db, "a", forGood, insert(1)), call(db, "a", NOW, insert(2)));
            assertEquals("infinity", Shop.ask(db, "SELECT kept_until FROM fencepost_requests"));
            Options tooLong = NOW.keepFor(Duration.ofDays(366));
            assertThrows(InvalidRequestException.class, () -> call(db, "b", tooLong, insert(3)));
        }
        assertTrue(assertThrows(InvalidRequestException.class, () -> locks.once("a", int.class, forGood, lease -> 1))
                .getMessage().contains("at most 365 days"));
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

    @Test
    void oldKeys() throws Exception {
        keys.createOnceTable(pool);
        Shop.send(OLD_KEY);
        commitManyKeys(Shop.URL);
        assertEquals(MANY + " true", Shop.send("SELECT count(*) || ' ' || bool_and(kept_until > now() + '6 days') "
                + "FROM fencepost_requests"));
    }

    /** The statement catches most errors itself, but not that of a role which may not run it. */
    @Test
    void failedPruning() throws Exception {
        keys.createOnceTable(pool);
        Shop.send(OLD_KEY + "; CREATE ROLE pruner LOGIN; GRANT ALL ON fencepost_requests TO pruner; "
                + "REVOKE USAGE ON LANGUAGE plpgsql FROM PUBLIC");
        for (String mode : List.of("never", "always", "conservative")) {
            commitManyKeys(Shop.URL.replace("user=tests", "user=pruner") + "&autosave=" + mode);
        }
        assertEquals(Integer.toString(3 * MANY + 1), Shop.send("SELECT count(*) FROM fencepost_requests"));

        Shop.send("CREATE FUNCTION hang_up() RETURNS trigger LANGUAGE plpgsql AS "
                + "'BEGIN PERFORM pg_terminate_backend(pg_backend_pid()), pg_sleep(60); END'; "
                + "CREATE TRIGGER hang_up BEFORE DELETE ON fencepost_requests EXECUTE FUNCTION hang_up()");
        assertEquals("57P01", assertThrows(SQLException.class, () -> commitManyKeys(Shop.URL)).getSQLState());
    }

    /** The test reads the warning. */
    @Test
    void missingIndex() throws Exception {
        keys.table("whole").createOnceTable(pool);
        Shop.send("CREATE TABLE fencepost_requests (LIKE whole, PRIMARY KEY (key))");
        keys.createOnceTable(pool);
    }

    /** A retry follows each cut, wherever it comes. */
    @Test
    void cuts() throws Exception {
        keys.createOnceTable(pool);
        Wire wire = new Wire();
        int requests = 4; // two are ours, beside the work's statement and the commit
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
            int fewest = Integer.MAX_VALUE; // since some calls also remove old keys
            for (int order = 0; order < 8; order++) {
                wire.cutAt(0, null);
                placeOrder(db, ++entry);
                fewest = Math.min(fewest, wire.requests.get());
            }
            assertEquals(requests, fewest);

            wire.cutAt(0, null);
            placeOrder(db, entry);
            assertEquals(4, wire.requests.get(), "a repeat has the insert, the look-up, the release and the commit");
        }
    }

    private void commitManyKeys(String url) throws Exception {
        try (Connection db = Shop.begin(url)) {
            for (int key = 0; key < MANY; key++) {
                call(db, url + key, NOW.keepFor(Duration.ofDays(7)), own -> "");
            }
            db.commit();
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
