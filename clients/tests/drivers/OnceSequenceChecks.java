import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.zaxxer.hikari.HikariDataSource;
import fencepost.FencepostException;
import fencepost.OnceKeys;
import fencepost.Options;
import fencepost.TransactionWork;
import java.io.IOException;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Random;
import java.util.TreeSet;
import java.util.concurrent.Future;
import org.junit.jupiter.api.Test;

/**
 * Makes seeded sequences of calls in one transaction, among the program's own savepoints and failed statements. After
 * each step, and after the commit, the database must have exactly the work that was acknowledged.
 */
class OnceSequenceChecks {
    private static final int SEEDS_PER_MODE = 15;
    private static final int MAX_DEPTH = 3;
    private static final Options NOW = Options.tryOnce();
    private static final String CONTENTS = "SELECT coalesce(string_agg(name, ' ' ORDER BY name COLLATE \"C\"), '') "
            + "FROM (SELECT name FROM ledger UNION ALL SELECT key FROM fencepost_requests) AS rows";

    HikariDataSource pool;

    private final OnceKeys keys = new OnceKeys();

    @Test
    void sequences() throws Exception {
        Shop.send("CREATE TABLE ledger (name text)");
        try (Connection rival = Shop.begin(Shop.URL)) {
            keys.createOnceTable(rival);
            rival.commit();
            keys.transactionOnce(rival, "busy", String.class, NOW, own -> "");

            List<String> modes = new ArrayList<>(
                    List.of("", "&autosave=always", "&autosave=conservative", "&preferQueryMode=simple"));
            if (rival.getMetaData().getDriverMinorVersion() >= 7) { // older ones release every savepoint at once
                modes.add("&autosave=always&cleanupSavepoints=true");
            }
            for (int seed = 0; seed < modes.size() * SEEDS_PER_MODE; seed++) {
                String mode = modes.get(seed / SEEDS_PER_MODE);
                try (HikariDataSource own = Shop.pool(Shop.URL + mode, 1)) {
                    pool = own;
                    new Sequence(seed, mode).run();
                }
            }
        }
    }

    void commit(DatabaseCaller.Body body) throws Exception {
        try (Connection db = pool.getConnection()) {
            db.setAutoCommit(false);
            body.run(db);
            db.commit();
        }
    }

    String once(OnceKeys table, Connection db, String key, Options options, TransactionWork<String, Exception> work)
            throws Exception {
        return table.transactionOnce(db, key, String.class, options, work);
    }

    /** Whether a rollback to an earlier savepoint is enough to go on after a call that could not be undone. */
    boolean outlivesLostSavepoint(String mode) {
        return !mode.contains("cleanupSavepoints"); // the driver would roll back even further
    }

    /** Returns the kind of a call's failure, which is the same with and without Spring. */
    private static String kindOf(Exception error) {
        return error instanceof FencepostException ours ? ours.code()
                : error instanceof SQLException ? "database"
                : error instanceof InterruptedException ? "interrupted" : error.toString();
    }

    private final class Sequence {
        private final Random random;
        private final String mode;
        private final List<String> steps = new ArrayList<>();
        private final List<String> runningKeys = new ArrayList<>();
        /** The entries of the ledger, and the keys. */
        private TreeSet<String> expected = new TreeSet<>();
        private boolean isAborted;
        private Connection db;

        Sequence(int seed, String mode) {
            this.random = new Random(seed * 7919L); // neighbouring seeds begin alike
            this.mode = mode;
            steps.add("seed " + seed + mode);
        }

        void run() {
            try {
                commit(open -> {
                    db = open;
                    takeSteps(10, 0);
                    if (random.nextInt(5) == 0) {
                        failStatement();
                        takeSteps(3, 0);
                    }
                });
                assertEquals(isAborted ? "" : String.join(" ", expected), Shop.send(CONTENTS));
            } catch (Exception | AssertionError error) {
                throw new AssertionError(error + " after " + steps, error);
            }
            Shop.send("DELETE FROM ledger; DELETE FROM fencepost_requests");
        }

        private void takeSteps(int count, int depth) throws Exception {
            for (int step = 0; step < count; step++) {
                takeStep(depth);
                if (isAborted) {
                    assertThrows(SQLException.class, () -> Shop.ask(db, CONTENTS), "the transaction was revived");
                } else {
                    assertEquals(String.join(" ", expected), Shop.ask(db, CONTENTS));
                }
            }
        }

        private void takeStep(int depth) throws Exception {
            if (isAborted) {
                expectFailure("database", keys, "late", NOW, null);
                return;
            }
            switch (random.nextInt(depth < MAX_DEPTH ? 10 : 5)) {
                case 0 -> write();
                case 1, 2 -> refusedCall();
                case 3 -> {
                    if (outlivesLostSavepoint(mode)) {
                        callThatLeavesItsSavepoint();
                    }
                }
                case 4 -> {
                    if (depth > 0) { // otherwise most transactions would end aborted
                        failStatement();
                    }
                }
                case 5 -> ownSavepoint(depth);
                default -> call(depth);
            }
        }

        private void write() throws SQLException {
            String name = note("entry");
            Shop.ask(db, "INSERT INTO ledger VALUES ('" + name + "')");
            expected.add(name);
        }

        private void failStatement() {
            note("failure");
            assertThrows(SQLException.class, () -> Shop.ask(db, "SELECT 1 / 0"));
            isAborted = !mode.contains("always");
        }

        private void ownSavepoint(int depth) throws Exception {
            TreeSet<String> before = new TreeSet<>(expected);
            String name = note("savepoint");
            Shop.ask(db, "SAVEPOINT " + name);
            takeSteps(3, depth + 1);
            if (isAborted || random.nextBoolean()) {
                note("rollback to " + name + " ");
                Shop.ask(db, "ROLLBACK TO SAVEPOINT " + name);
                restore(before);
            }
            if (random.nextBoolean()) {
                Shop.ask(db, "RELEASE " + name);
            }
        }

        private void call(int depth) throws Exception {
            TreeSet<String> before = new TreeSet<>(expected);
            String key = note("key");
            IOException own = random.nextInt(3) == 0 ? new IOException() : null;
            String outcome;
            runningKeys.add(key);
            try {
                outcome = once(keys, db, key, NOW.payload(key), same -> {
                    expected.add(key);
                    write();
                    takeSteps(random.nextInt(4), depth + 1);
                    if (own != null) {
                        throw own;
                    }
                    return key;
                });
            } catch (IOException | FencepostException error) {
                outcome = kindOf(error);
            }
            runningKeys.remove(key);

            note(key + " ends with " + outcome + " ");
            assertEquals(own != null ? own.toString() : isAborted ? "aborted" : key, outcome);
            if (!outcome.equals(key)) {
                restore(before);
            }
        }

        /** The call's savepoint is gone, and those of the calls around it must not stand in for it. */
        private void callThatLeavesItsSavepoint() throws Exception {
            String name = note("savepoint");
            Shop.ask(db, "SAVEPOINT " + name);
            expectFailure("invalid", keys, "leaving", NOW, own -> Shop.ask(own, "ROLLBACK TO SAVEPOINT " + name));
            Shop.ask(db, "ROLLBACK TO SAVEPOINT " + name);
        }

        private void refusedCall() throws Exception {
            String done = expected.stream().filter(name -> name.startsWith("key") && !runningKeys.contains(name))
                    .findFirst().orElse(null);
            int choice = random.nextInt(12);
            if (choice == 0) {
                Thread caller = Thread.currentThread();
                Future<?> interrupter = Threads.onAnotherThread(() -> {
                    Threads.eventually(Shop::hasWaiter);
                    caller.interrupt();
                });
                expectFailure("interrupted", keys, "busy", Shop.WAIT, null);
                Thread.interrupted(); // the form for Spring sets the flag again
                interrupter.get();
            } else if (choice < 3) {
                expectFailure("invalid", keys.table("missing"), "no table", NOW, null);
            } else if (choice < 5 && !runningKeys.isEmpty()) {
                expectFailure("invalid", keys, runningKeys.get(0), NOW, null);
            } else if (choice < 7 && done != null) {
                expectFailure("other-payload", keys, done, NOW.payload("other"), null);
            } else if (choice < 10 && done != null) {
                note("repeat");
                assertEquals(done, once(keys, db, done, NOW.payload(done), null));
            } else {
                expectFailure("busy", keys, "busy", Options.waitAtMost(Duration.ofMillis(choice % 2 * 20)), null);
            }
        }

        private void expectFailure(String kind, OnceKeys table, String key, Options options,
                TransactionWork<String, Exception> work) {
            note(key + " is " + kind + " ");
            assertEquals(kind, kindOf(assertThrows(Exception.class, () -> once(table, db, key, options, work))));
        }

        private void restore(TreeSet<String> before) {
            expected = before;
            isAborted = false;
        }

        /** Returns the step with its number, which makes it a unique name. */
        private String note(String step) {
            steps.add(step + steps.size());
            return steps.get(steps.size() - 1);
        }
    }
}
