import com.google.gson.Gson;
import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonPrimitive;
import fencepost.FencedRow;
import fencepost.Lease;
import fencepost.OnceKeys;
import fencepost.Options;
import java.sql.Connection;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.Callable;

/** Makes the calls of ../src/once-cases.ts through a {@link DatabaseCaller}, and collects how they have ended. */
final class OnceCaller {
    private final DatabaseCaller caller;
    private final JsonArray endings = new JsonArray();
    private int runs;

    /** It gets the nearest transaction, or null. */
    private interface Nested {
        Integer run(Connection transaction) throws Exception;
    }

    OnceCaller(DatabaseCaller caller) {
        this.caller = caller;
    }

    JsonArray runTransaction(JsonObject given) throws Exception {
        DatabaseCaller.Body calls = connection -> {
            if (given.has("isolation")) {
                caller.send(connection, "SET TRANSACTION ISOLATION LEVEL " + text(given, "isolation"));
            }
            given.getAsJsonArray("calls").forEach(call -> call(connection, call.getAsJsonObject()));
        };
        if (given.has("autocommit")) {
            try (Connection connection = caller.pool.getConnection()) {
                calls.run(connection);
            }
        } else if (given.has("rollback")) {
            caller.inTransaction(calls);
        } else {
            caller.commit(calls);
        }
        return endings;
    }

    JsonArray runNesting(JsonObject given) {
        caller.pool.setMaximumPoolSize(2);
        Options outer = Options.waitForever().ttl(Duration.ofMillis(given.get("ttlMs").getAsLong()));
        for (String event : List.of(text(given, "event"), "none")) {
            record(() -> nest(text(given, "outer"), text(given, "outerName"), 1, outer, null, transaction -> {
                Integer number = nest(text(given, "inner"), text(given, "innerName"), 2, Options.waitForever(),
                        transaction, this::count);
                if (!event.equals("none")) {
                    caller.take(step(event.equals("stall") ? "stall" : "throw", "yes"), transaction);
                }
                return number;
            }));
        }
        return endings;
    }

    private void call(Connection connection, JsonObject given) {
        record(() -> {
            OnceKeys keys = given.has("table") ? new OnceKeys().table(text(given, "table")) : new OnceKeys();
            Options wait = given.has("wait_ms")
                    ? Options.waitAtMost(Duration.ofMillis(given.get("wait_ms").getAsLong()))
                    : Options.waitForever();
            Options options = given.has("payload") ? wait.payload(given.get("payload")) : wait;
            return caller.once(keys, connection, text(given, "key"), options, own -> {
                for (JsonElement step : given.getAsJsonArray("work")) {
                    if (step.getAsJsonObject().get("call") instanceof JsonObject inner) {
                        call(own, inner);
                    } else {
                        caller.take(step.getAsJsonObject(), own);
                    }
                }
                return given.has("returns")
                        ? given.get("returns")
                        : new JsonPrimitive("x".repeat(given.get("returns_letters").getAsInt()));
            });
        });
    }

    private Integer nest(String form, String name, int account, Options options, Connection open, Nested work)
            throws Exception {
        switch (form) {
            case "lock":
                return caller.locks.withLock(name, options, lease -> work.run(open));
            case "once":
                return caller.locks.once(name, Integer.class, options, lease -> work.run(open));
            case "leader":
                try (Lease lease = caller.locks.campaign(name, "", options)) {
                    return work.run(open);
                }
            case "fenced":
                FencedRow row = FencedRow.of(name, "accounts").key("id", account);
                return caller.locks.fenced(caller.pool, List.of(row), options, work::run);
            default:
                Integer[] number = {null};
                DatabaseCaller.Body call = own -> number[0] =
                        new OnceKeys().transactionOnce(own, name, Integer.class, Options.waitForever(), work::run);
                if (open == null) {
                    caller.commit(call);
                } else {
                    call.run(open);
                }
                return number[0];
        }
    }

    private Integer count(Connection transaction) throws Exception {
        caller.take(step(transaction == null ? "other" : "sql", "INSERT INTO ledger VALUES (" + ++runs + ")"),
                transaction);
        return runs;
    }

    private void record(Callable<?> call) {
        try {
            JsonObject ending = DatabaseCaller.ending("returned");
            ending.add("result", new Gson().newBuilder().serializeNulls().create().toJsonTree(call.call()));
            endings.add(ending);
        } catch (Exception error) {
            endings.add(DatabaseCaller.ending(error));
        }
    }

    private static JsonObject step(String kind, String value) {
        JsonObject step = new JsonObject();
        step.addProperty(kind, value);
        return step;
    }

    private static String text(JsonObject object, String field) {
        return object.get(field).getAsString();
    }
}
