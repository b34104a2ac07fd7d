package fencepost;

import com.google.gson.JsonArray;
import com.google.gson.JsonObject;
import com.google.gson.JsonPrimitive;
import fencepost.jdbc.Jdbc;
import java.math.BigDecimal;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.UUID;
import java.util.stream.Collectors;

/** Calls the three functions that come with a strict table: the advance, the start of the work, and the check. */
final class FencedSteps {
    private static final String READ_COMMITTED = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED";
    private static final String KEY_AS_JSON = "pg_catalog.to_json(CAST(? AS pg_catalog.text))";
    /** Stands for one of the driver's keys. No text in PostgreSQL can have this character. */
    private static final String PLACE = "\0";

    private final JsonObject call = new JsonObject();
    /** The keys that only the driver can convert, such as times and arrays. The server inserts them into the call. */
    private final List<Object> driverKeys = new ArrayList<>();
    private final String schema;
    /** Null if there is none. */
    private final TransactionSetup setup;
    private String advanceRows = Sql.ADVANCE_ROWS;
    /** What the advance has returned. */
    private String advanced;

    FencedSteps(List<FencedRow> rows, HeldLocks held, boolean sharesLease, TransactionSetup setup) {
        String[] table = rows.get(0).table.split("\\.", 2);
        this.schema = table.length == 1 ? "" : '"' + table[0].replace("\"", "\"\"") + "\".";
        this.setup = setup;

        JsonArray entries = new JsonArray();
        for (FencedRow row : rows) {
            JsonObject key = new JsonObject();
            row.key.forEach((column, value) -> key.addProperty(column, textOf(value)));
            JsonObject entry = entryOf(held, row.lock);
            entry.addProperty("table", row.table);
            entry.add("key", key);
            entry.addProperty("column", row.column);
            entry.addProperty("missing_ok", row.mayBeMissing);
            entries.add(entry);
        }
        Set<String> named = rows.stream().map(row -> row.lock).collect(Collectors.toSet());
        held.names().stream().filter(lock -> !named.contains(lock)).forEach(lock -> entries.add(entryOf(held, lock)));
        call.add("rows", entries);
        call.addProperty("shares_lease", sharesLease);
        call.addProperty("can_ask_store", true);
    }

    /**
     * The COMMIT within that request would end whatever a setup or a transaction manager has set for the transaction,
     * and also the savepoint of the driver's option autosave.
     */
    boolean canUseOneRequest(Connection connection) {
        return setup == null && Jdbc.isIdle(connection) && Jdbc.autosaveOf(connection).equals("NEVER");
    }

    void advanceAndBeginWork(Connection connection, long waitMs) throws SQLException, InterruptedException {
        limitWait(connection, waitMs);
        String script = String.join("; ",
                READ_COMMITTED, withCall(advanceRows), "COMMIT", "BEGIN", withCall(Sql.BEGIN_WORK));
        List<Object> values = values();
        values.addAll(values());
        advanced = InterruptibleQuery.run(connection, script, values).get("advanced");
    }

    /** Commits the connection's transaction. No work has run yet, so that outcome is never reported as unknown. */
    void advance(Connection connection, long waitMs) throws SQLException, InterruptedException {
        limitWait(connection, waitMs);
        if (!Jdbc.isOpen(connection)) { // after a query, it is too late
            Jdbc.query(connection, READ_COMMITTED, List.of());
        }
        setUp(connection);
        advanced = InterruptibleQuery.run(connection, withCall(advanceRows), values()).get("advanced");
        connection.commit();
    }

    /** Makes the next advance count the time of those that have met a locked row against the user's lock_timeout. */
    void repeatAfter(long waitedMs) {
        advanceRows = Sql.ADVANCE_AGAIN;
        call.addProperty("waited_ms", waitedMs);
    }

    /** It touches no row, so it can be busy only because another call under the lease has the turn. */
    void awaitTurnBriefly(Connection connection) throws SQLException {
        setUp(connection);
        call.addProperty("wait_ms", 1);
        Jdbc.query(connection, withCall(Sql.BEGIN_WORK), values());
    }

    /** Shows the fences to the tables, and makes the server refuse a commit before the check. */
    void beginWork(Connection connection) throws SQLException {
        setUp(connection);
        Jdbc.query(connection, Sql.BEGIN_WORK.replace("{schema}", schema), List.of(advanced));
    }

    /** Fails if a newer holder has reached a row. Returns false if the rows cannot rule that out. */
    boolean check(Connection connection) throws SQLException {
        return Jdbc.query(connection, Sql.CHECK_ROWS.replace("{schema}", schema), List.of(advanced))
                .get("doubts") == null;
    }

    private static JsonObject entryOf(HeldLocks held, String lock) {
        JsonObject entry = new JsonObject();
        entry.addProperty("lock", lock);
        entry.addProperty("fence", held.fence(lock));
        return entry;
    }

    private void setUp(Connection connection) throws SQLException {
        if (setup != null) {
            setup.run(connection);
        }
    }

    /** One request can wait for several locks in turn, so each gets only a part of the driver's timeout. */
    private void limitWait(Connection connection, long waitMs) throws SQLException {
        call.addProperty("wait_ms", Math.max(Math.min(waitMs, Jdbc.timeoutMs(connection) / 4), 1));
    }

    /** The call is a template for the server's {@code format}, with a place for each of the driver's keys. */
    private String withCall(String statement) {
        String keys = String.join(", ", Collections.nCopies(driverKeys.size(), KEY_AS_JSON));
        String argument = "pg_catalog.format(?, VARIADIC CAST(ARRAY[" + keys + "] AS pg_catalog.json[]))";
        return statement.replace("?", argument).replace("{schema}", schema);
    }

    private List<Object> values() {
        List<Object> values = new ArrayList<>();
        values.add(call.toString().replace("%", "%%").replace(new JsonPrimitive(PLACE).toString(), "%s"));
        values.addAll(driverKeys);
        return values;
    }

    private String textOf(Object key) {
        if (key instanceof Number number && Double.isFinite(number.doubleValue())) {
            return new BigDecimal(number.toString()).stripTrailingZeros().toPlainString(); // 7.0 must fit an integer
        } else if (key instanceof UUID || key instanceof String text && !text.contains(PLACE)) {
            return key.toString();
        }
        driverKeys.add(key);
        return PLACE;
    }
}
