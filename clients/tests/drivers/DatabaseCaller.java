import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import com.google.gson.JsonPrimitive;
import com.zaxxer.hikari.HikariDataSource;
import fencepost.BusyException;
import fencepost.FencedRow;
import fencepost.FencedWork;
import fencepost.Fencepost;
import fencepost.FencepostException;
import fencepost.OnceKeys;
import fencepost.Options;
import fencepost.Several;
import fencepost.TransactionLock;
import fencepost.TransactionWork;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.lang.reflect.Proxy;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.logging.Logger;
import javax.sql.DataSource;

/**
 * Makes the calls of tests/database-cases with plain JDBC, for ../src/database-callers.ts. It reads a case from each
 * line, and prints the steps that the test must take, each loss and wait, and the ending.
 */
class DatabaseCaller {
    private static final BufferedReader INPUT = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    private static final PrintStream OUTPUT = new PrintStream(System.out, true, UTF_8);
    private static final Logger LOG = Logger.getLogger("fencepost");
    private static final IOException OWN_ERROR = new IOException("the work has failed");

    final HikariDataSource pool = new HikariDataSource();
    final Fencepost locks;

    interface Body {
        void run(Connection connection) throws Exception;
    }

    /** The arguments are the layer, a service, its token, and the database. */
    DatabaseCaller(String[] args) {
        locks = Fencepost.builder(args[1]).token(args[2]).build();
        pool.setJdbcUrl(args[3]);
        pool.setMaximumPoolSize(1); // so that a leak hangs the next case
        LOG.setFilter(line -> {
            if (line.getMessage().contains("is waiting")) {
                OUTPUT.println("{\"isWaiting\":true}");
            }
            return true;
        });
    }

    public static void main(String[] args) throws Exception {
        new DatabaseCaller(args).serve();
    }

    void serve() throws Exception {
        for (String line = INPUT.readLine(); line != null; line = INPUT.readLine()) {
            JsonObject given = JsonParser.parseString(line).getAsJsonObject();
            Threads.onAnotherThread(() -> OUTPUT.println(run(given))).get();
        }
    }

    JsonElement once(OnceKeys keys, Connection connection, String key, Options options,
            TransactionWork<JsonElement, Exception> work) throws Exception {
        return keys.transactionOnce(connection, key, JsonElement.class, options, work);
    }

    void commit(Body body) throws Exception {
        inTransaction(connection -> {
            body.run(connection);
            connection.commit();
        });
    }

    String fenced(List<FencedRow> rows, Options options, FencedWork<String, Exception> work) throws Exception {
        return locks.fenced(pool, rows, options, work);
    }

    /** Only a DataSource that shares its connection can hand out an open transaction. */
    void fencedInside(Connection open, List<FencedRow> rows, Options options) throws Exception {
        Connection unclosed = proxy(Connection.class, (self, method, arguments) ->
                method.getName().equals("close") ? null : method.invoke(open, arguments));
        locks.fenced(proxy(DataSource.class, (self, method, arguments) -> unclosed), rows, options, db -> "");
    }

    void send(Connection connection, String statement) throws SQLException {
        connection.createStatement().execute(statement);
    }

    void lock(Connection connection, TransactionLock lock, Options options) throws Exception {
        lock.take(connection, options);
    }

    /** Rolls back at the end. */
    void inTransaction(Body body) throws Exception {
        try (Connection connection = pool.getConnection()) {
            connection.setAutoCommit(false);
            body.run(connection);
        }
    }

    private JsonObject run(JsonObject given) throws Exception {
        if (given.has("createOnceTable")) {
            new OnceKeys().createOnceTable(pool);
            return ending("created");
        } else if (given.has("calls") || given.has("outer")) {
            OnceCaller once = new OnceCaller(this);
            JsonObject all = ending("ended");
            all.add("endings", given.has("calls") ? once.runTransaction(given) : once.runNesting(given));
            return all;
        }
        return given.has("rows") ? runFenced(given) : runLock(given);
    }

    private JsonObject runFenced(JsonObject given) throws Exception {
        List<FencedRow> rows = new ArrayList<>();
        given.getAsJsonArray("rows").forEach(row -> rows.add(rowOf(row.getAsJsonObject())));
        Options options = Options.waitAtMost(Duration.ofMillis(given.has("wait_ms") ? millis(given, "wait_ms") : 0));
        Options ofLocks = options.ttl(Duration.ofMillis(millis(given, "ttlMs")))
                .onLoss(loss -> OUTPUT.println("{\"isLost\":true}"));

        List<String> names = strings(given, "locks");
        try (Several passed = given.has("passes_lease") ? locks.several(names, ofLocks) : null) {
            options = passed == null ? ofLocks : options.lease(passed);
            if (given.has("setup")) {
                options = options.setup(db -> Shop.ask(db, given.get("setup").getAsString()));
            }
            if (given.has("blocker")) {
                OUTPUT.println("{\"block\":\"" + (passed == null ? "" : passed.fence(names.get(0))) + "\"}");
                INPUT.readLine();
            }

            long began = System.nanoTime();
            JsonObject ending = callFenced(given, rows, options);
            ending.addProperty("tookMs", (System.nanoTime() - began) / 1_000_000);
            ending.addProperty("leftInSession", leftInSession());
            return ending;
        }
    }

    private JsonObject callFenced(JsonObject given, List<FencedRow> rows, Options options) {
        try {
            if (new JsonPrimitive("open_transaction").equals(given.get("given"))) {
                inTransaction(open -> {
                    send(open, "INSERT INTO ledger VALUES (2)");
                    fencedInside(open, rows, options);
                });
            }
            return ending(fenced(rows, options, connection -> {
                for (JsonElement step : given.getAsJsonArray("work")) {
                    take(step.getAsJsonObject(), connection);
                }
                return "committed";
            }));
        } catch (Exception error) {
            return ending(error);
        }
    }

    private String leftInSession() throws IOException, SQLException {
        JsonObject cases = JsonParser.parseString(Files.readString(Path.of("database-cases.json"))).getAsJsonObject();
        try (Connection connection = pool.getConnection()) {
            return Shop.ask(connection, cases.get("left_in_session").getAsString());
        }
    }

    private static long millis(JsonObject given, String field) {
        return given.get(field).getAsLong();
    }

    private static List<String> strings(JsonObject given, String field) {
        return given.getAsJsonArray(field).asList().stream().map(JsonElement::getAsString).toList();
    }

    void take(JsonObject step, Connection connection) throws Exception {
        if (step.has("sql")) {
            send(connection, step.get("sql").getAsString());
        } else if (step.has("swallow")) {
            try {
                send(connection, step.get("swallow").getAsString());
            } catch (SQLException | RuntimeException swallowed) {
                return;
            }
            throw new AssertionError("the statement has not failed");
        } else if (step.has("throw")) {
            throw OWN_ERROR;
        } else {
            OUTPUT.println(step);
            INPUT.readLine();
        }
    }

    private JsonObject runLock(JsonObject given) throws Exception {
        TransactionLock plain = TransactionLock.of(strings(given, "names"));
        TransactionLock lock = given.has("namespace") ? plain.namespace(given.get("namespace").getAsString()) : plain;
        String begin = given.get("begin").isJsonNull() ? "" : given.get("begin").getAsString();

        JsonObject[] ending = {ending("taken")};
        Body body = connection -> {
            if (begin.contains("ISOLATION")) {
                send(connection, begin.replace("BEGIN", "SET TRANSACTION"));
            }
            try {
                lock(connection, lock, Options.waitAtMost(Duration.ofMillis(given.get("wait_ms").getAsLong())));
            } catch (FencepostException error) {
                ending[0] = ending(error);
            }
            JsonArray held = new JsonArray();
            for (ResultSet keys = connection.createStatement().executeQuery(given.get("held").getAsString());
                    keys.next();) {
                held.add(keys.getString(1));
            }
            ending[0].add("held", held);
        };
        if (begin.isEmpty()) {
            try (Connection connection = pool.getConnection()) {
                body.run(connection);
            }
        } else {
            inTransaction(body);
        }
        return ending[0];
    }

    private static FencedRow rowOf(JsonObject given) {
        FencedRow row = FencedRow.of(given.get("lock").getAsString(), given.get("table").getAsString());
        for (Map.Entry<String, JsonElement> part : given.getAsJsonObject("key").entrySet()) {
            JsonPrimitive value = part.getValue().getAsJsonPrimitive();
            row = row.key(part.getKey(), value.isNumber() ? (Object) value.getAsLong() : value.getAsString());
        }
        return given.has("missing_ok") ? row.missingOk() : row;
    }

    static JsonObject ending(String code) {
        JsonObject ending = new JsonObject();
        ending.addProperty("code", code);
        return ending;
    }

    static JsonObject ending(Exception error) {
        String foreign = error == OWN_ERROR ? "thrown" : isFromDatabase(error) ? "database" : "unexpected";
        JsonObject ending = ending(error instanceof FencepostException ours ? ours.code() : foreign);
        ending.addProperty("type", error.getClass().getSimpleName());
        ending.addProperty("message", error.getMessage());
        ending.addProperty("lock", error instanceof BusyException busy ? busy.lock() : null);
        if (error instanceof FencepostException ours) {
            ours.httpStatus().ifPresent(status -> ending.addProperty("httpStatus", status));
        }
        return ending;
    }

    private static boolean isFromDatabase(Throwable error) {
        return error != null && (error instanceof SQLException || isFromDatabase(error.getCause()));
    }

    private static <T> T proxy(Class<T> type, java.lang.reflect.InvocationHandler handler) {
        return type.cast(Proxy.newProxyInstance(DatabaseCaller.class.getClassLoader(), new Class<?>[] {type}, handler));
    }
}
