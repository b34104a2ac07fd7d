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

/** transactionOnce on plain JDBC, beyond the shared cases. */
final class TransactionOnceChecks {
    private static final Options NOW = Options.tryOnce();

    private final Fencepost locks;
    private final OnceKeys keys = new OnceKeys();
    private final HikariDataSource pool = Shop.pool(Shop.URL, 8);

    private TransactionOnceChecks(Fencepost locks) {
        this.locks = locks;
        Shop.send("CREATE TABLE ledger (id serial, entry int)");
    }

    public static void main(String[] args) throws ReflectiveOperationException {
        Check.runMethod(TransactionOnceChecks::new, args);
    }

    /** The hosts create the table at the same time, and every second transaction rolls back. */
    void crowd() throws Exception {
        Shop.together(8, host -> keys.createOnceTable(pool));
        Shop.together(8, user -> {
            for (int key = 0; key < 20; key++) {
                try (Connection db = pool.getConnection()) {
                    db.setAutoCommit(false);
                    String id = call(db, "order/" + key, Shop.WAIT, insert(key));
                    Check.equal(Shop.ask(db, "SELECT entry FROM ledger WHERE id = " + id), Integer.toString(key));
                    if (user % 2 == 0) {
                        db.commit();
                    }
                }
            }
        });
        Check.equal(Shop.send("SELECT count(*) || ' ' || count(DISTINCT entry) FROM ledger"), "20 20");
    }

    /** The wait outlasts the driver's timeout, and an interrupt ends it. */
    void waits() throws Exception {
        keys.createOnceTable(pool);
        try (Connection first = Shop.begin(Shop.URL); Connection retry = Shop.begin(Shop.URL + "&socketTimeout=2")) {
            String id = call(first, "a", NOW, insert(1));
            Future<?> waiter = Check.onAnotherThread(() -> Check.equal(call(retry, "a", Shop.WAIT, insert(2)), id));
            Check.eventually(Shop::hasWaiter);
            Thread.sleep(2500);
            first.commit();
            waiter.get();

            call(first, "b", NOW, insert(3));
            Thread main = Thread.currentThread();
            Check.onAnotherThread(() -> {
                Check.eventually(Shop::hasWaiter);
                main.interrupt();
            });
            Check.fails(InterruptedException.class, () -> call(retry, "b", Shop.WAIT, insert(4)));
        }
    }

    /** If the savepoints of the threads interleaved, a failure would undo the work of another. */
    void sharedConnection() throws Exception {
        keys.createOnceTable(pool);
        try (Connection db = Shop.begin(Shop.URL)) {
            Shop.together(6, user -> {
                Check.Step call = () -> call(db, "key/" + user, NOW, own -> {
                    String id = insert(user).run(own);
                    Thread.sleep(50);
                    return id + 1 / (user % 2);
                });
                if (user % 2 == 0) {
                    Check.fails(ArithmeticException.class, call);
                } else {
                    call.run();
                }
            });
            db.commit();
        }
        Check.equal(entries(), "1 3 5");
    }

    void mistakes() throws Exception {
        keys.createOnceTable(pool);
        try (Connection db = Shop.begin(Shop.URL)) {
            Check.fails(InvalidRequestException.class, () -> call(db, "committed", NOW, own -> {
                insert(1).run(own);
                own.commit();
                return insert(2).run(own);
            }));
            db.commit();
            Check.equal(statusOf(() -> call(db, "committed", NOW, insert(3))), 410);
            Check.equal(statusOf(() -> call(db, "a", NOW, own -> call(own, "committed", NOW, insert(4)))), 0);
            Check.equal(statusOf(() -> call(db, "a\n", NOW, insert(5))), 400);
            Check.equal(statusOf(() -> call(db, "a", NOW.ttl(Duration.ofSeconds(1)), insert(6))), 0);
            Check.equal(statusOf(() -> call(db, "a", NOW.keepFor(Duration.ZERO), insert(6))), 0);
            Check.fails(InvalidRequestException.class, () -> keys.transactionOnce(db, "a", Object.class, NOW, own -> {
                insert(7).run(own);
                return new CompletableFuture<>();
            }));
            Check.fails(InvalidRequestException.class, () -> keys.transactionOnce(db, "a", List.class, NOW, null));
            call(db, "a", NOW, own -> locks.once("outside", String.class, NOW.inTransaction(), lease -> "sent"));
            db.commit();
        }
        Check.equal(entries(), "1");
        Check.equal(locks.once("outside", String.class, NOW, lease -> "again"), "sent");
    }

    /** Beyond five uses of a statement, the driver prepares it on the server, and reads binary values. */
    void values() throws Exception {
        OnceKeys other = keys.table("public.Other-Keys");
        other.createOnceTable(pool);
        var type = new ResultType<List<Payment>>() {};
        List<Payment> result = List.of(new ResultChecks.Paid("é"));
        List<String> modes = List.of("", "&autosave=always", "&autosave=conservative", "&preferQueryMode=simple");
        for (String mode : modes) {
            try (Connection db = Shop.begin(Shop.URL + mode)) {
                Check.fails(InvalidRequestException.class, () -> call(db, "no table", NOW, insert(1)));
                for (int round = 0; round < 8; round++) {
                    Options set = NOW.payload(new LinkedHashSet<>(List.of("b", "a")));
                    Check.that(other.transactionOnce(db, "set" + round, type, set, own -> result) == result, "a copy");
                    Options list = NOW.payload(List.of("a", "b"));
                    Check.equal(other.transactionOnce(db, "set" + round, type, list, null), result);
                    Check.fails(SQLException.class, () -> other.transactionOnce(db, "failing", String.class, NOW,
                            own -> insert(1).run(own) + Shop.ask(own, "SELECT 1 / 0")));
                }
                Options bytes = NOW.payload("é".getBytes(StandardCharsets.UTF_8));
                other.transactionOnce(db, "bytes", int.class, bytes, own -> 1);
                Check.equal(other.transactionOnce(db, "bytes", int.class, NOW.payload("é"), own -> 2), 1);
                Check.equal(Shop.ask(db, "SELECT count(*) FROM ledger"), "0");
            }
        }
    }

    /** One call in eight cleans up, so 200 calls fail to do so once in 10^11 runs. */
    void oldKeys() throws Exception {
        keys.createOnceTable(pool);
        Shop.send("INSERT INTO fencepost_requests VALUES ('old', NULL, '1', now() - interval '1 hour')");
        try (Connection db = Shop.begin(Shop.URL)) {
            for (int key = 0; key < 200; key++) {
                call(db, "key/" + key, NOW.keepFor(Duration.ofDays(7)), own -> "");
            }
            db.commit();
        }
        Check.equal(Shop.send("SELECT count(*) || ' ' || bool_and(kept_until > now() + '6 days') "
                + "FROM fencepost_requests"), "200 true");
    }

    /** A retry follows each cut, wherever it comes. */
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
                    Check.fails(SQLException.class, () -> placeOrder(db, own));
                }
                wire.cutAt(0, null);
                try (Connection db = Shop.begin(wire.url)) {
                    placeOrder(db, own);
                }
            }
        }
        Check.equal(Shop.send("SELECT count(*) || ' ' || count(DISTINCT entry) FROM ledger"), entry + " " + entry);

        try (Connection db = Shop.begin(wire.url)) {
            wire.cutAt(0, null);
            placeOrder(db, 0);
            Check.equal(wire.requests.get(), requests);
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

    private static int statusOf(Check.Step call) {
        return Check.fails(FencepostException.class, call).httpStatus().orElse(0);
    }
}
