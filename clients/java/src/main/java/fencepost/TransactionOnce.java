package fencepost;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.JsonElement;
import com.google.gson.JsonParseException;
import com.google.gson.JsonParser;
import java.lang.reflect.Type;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Arrays;
import java.util.Collections;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.ReentrantLock;

/**
 * One call of {@link OnceKeys#transactionOnce}. Inside a savepoint, it reserves the key, does the work, and stores the
 * result. crates/patterns/src/requests explains the statements, and tests/database-cases has the outcomes.
 */
final class TransactionOnce {
    // The server finds the innermost savepoint of a name, so nested calls can share it.
    private static final String SAVEPOINT = "SAVEPOINT fencepost_once";
    private static final String RELEASE = "RELEASE SAVEPOINT fencepost_once";
    private static final String ROLLBACK = "ROLLBACK TO SAVEPOINT fencepost_once";
    // The limits of all languages.
    private static final int MAX_RESULT_BYTES = 256 * 1024;
    private static final long MIN_KEEP_MS = 10;
    private static final long MAX_KEEP_MS = TimeUnit.DAYS.toMillis(365);
    /** A call waits at least this long for its turn. Without a limit, it would deadlock with work that awaits it. */
    private static final long MIN_TURN_MS = 10_000;
    /** Savepoints nest, so the threads that share a connection must take turns. */
    private static final Map<Object, ReentrantLock> TURNS = Collections.synchronizedMap(new WeakHashMap<>());

    private final String table;
    private final JsonCodec codec;
    private final String key;
    private final Type type;
    private final Options options;
    /** Null without a payload. */
    private final byte[] fingerprint;
    private final double keepSeconds;
    private final Stopwatch began = new Stopwatch();

    TransactionOnce(String table, JsonCodec codec, String key, Type type, Options options) {
        try {
            this.key = TransactionLock.checked("key", key);
        } catch (InvalidRequestException error) {
            throw error.withHttpStatus();
        }
        options.refuseThoseOfFenced();
        long keepMs = options.millis("keep_for").orElse(TimeUnit.DAYS.toMillis(1));
        if (!Set.of("keep_for").containsAll(options.toFields().keySet())) {
            throw new InvalidRequestException(
                    "transactionOnce has no lease, so pass only a wait timeout, payload and keepFor");
        } else if (keepMs < MIN_KEEP_MS || keepMs > MAX_KEEP_MS) {
            throw new InvalidRequestException("keepFor must be between 10 ms and 365 days");
        }
        codec.checkType(type);

        this.table = table;
        this.codec = codec;
        this.type = type;
        this.options = options;
        this.fingerprint = codec.payloads.fingerprint(options.payload());
        this.keepSeconds = keepMs / 1000.0;
    }

    static String withTable(String statement, String table) {
        return statement.replace("{table}", '"' + table.replace(".", "\".\"") + '"');
    }

    static void requirePostgres(Connection connection) throws SQLException {
        Jdbc.requirePostgres(connection, "transactionOnce", "use once instead");
    }

    <T, E extends Exception> T run(Connection connection, TransactionWork<T, E> work)
            throws E, SQLException, InterruptedException {
        requirePostgres(connection);
        if (connection.getAutoCommit()) {
            throw new InvalidRequestException("no transaction is open, so the work has not run; call "
                    + "setAutoCommit(false) first, or in Spring, pass the DataSource inside a @Transactional method");
        }
        ReentrantLock turn = TURNS.computeIfAbsent(Jdbc.identityOf(connection), first -> new ReentrantLock(true));
        if (!turn.tryLock(Math.max(options.waitMs(), MIN_TURN_MS), TimeUnit.MILLISECONDS)) {
            throw busy("another thread is inside transactionOnce on the same connection");
        }
        try {
            SpringSavepoint spring = SpringSavepoint.of(connection);
            Map<String, String> reply = begin(connection);
            if (reply.get("answer").equals("ours")) {
                return workAndKeep(connection, spring, work);
            }
            return codec.read(key, storedResult(reply), type);
        } finally {
            turn.unlock();
        }
    }

    /** Returns the reply of begin.sql. Only if its answer is {@code ours} does the savepoint stay. */
    private Map<String, String> begin(Connection connection) throws SQLException, InterruptedException {
        String script = SAVEPOINT + "; " + withTable(Sql.ONCE_BEGIN, table);
        List<Object> values = Arrays.asList(key, asText(fingerprint), keepSeconds);
        while (true) {
            Map<String, String> reply;
            try {
                reply = Jdbc.query(connection, script, values);
            } catch (SQLException error) {
                throw explainBegin(connection, error);
            }
            if (reply.get("answer").equals("ours")) {
                return reply;
            }
            send(connection, RELEASE);

            boolean canWait = reply.get("answer").equals("busy") && reply.get("wait_for") != null;
            if (!canWait || remainingMs() <= 0 || !awaitKey(connection, Long.valueOf(reply.get("wait_for")))) {
                return reply;
            }
        }
    }

    private boolean awaitKey(Connection connection, Long lock) throws SQLException, InterruptedException {
        return TransactionLock.await(connection, List.of(lock), this::remainingMs) == null;
    }

    /** Leaves the transaction usable, if it was. */
    private SQLException explainBegin(Connection connection, SQLException error) {
        // In a transaction that had already failed, or with autosave, we would roll back to an outer call's savepoint.
        if (!Jdbc.has(error, "25P02") && !Jdbc.askDriver(connection, "getTransactionState").equals("OPEN")) {
            try {
                send(connection, ROLLBACK + "; " + RELEASE);
            } catch (SQLException isBroken) {
                error.addSuppressed(isBroken);
            }
        }
        if (Jdbc.has(error, "42P01", "3F000")) {
            throw new InvalidRequestException("the table " + table + " is missing, so the work has not run; call "
                    + "createOnceTable of OnceKeys when your program starts, or in a migration", error);
        }
        return error;
    }

    private JsonElement storedResult(Map<String, String> reply) {
        try {
            return switch (reply.get("answer")) {
                case "repeated" -> JsonParser.parseString(reply.get("result"));
                case "busy" -> throw busy("another transaction is doing the work of " + key);
                case "nested" -> throw new InvalidRequestException("the key " + key + " is used inside its own work, "
                        + "so the inner work has not run; give that another key");
                case "other_payload" -> throw FencepostException.of("other-payload",
                        "the key " + key + " was used with another payload; use a new key").withHttpStatus();
                default -> throw notKept(null);
            };
        } catch (JsonParseException notJson) {
            throw notKept(notJson);
        }
    }

    private <T, E extends Exception> T workAndKeep(Connection connection, SpringSavepoint spring,
            TransactionWork<T, E> work) throws E, SQLException, InterruptedException {
        try {
            T result = TransactionCheck.<T, E>runInOwnTransaction(() -> work.run(connection));
            LazyWork.refuseUndeclared(result, type, "its writes were rolled back");
            spring.flush();
            keep(connection, encode(result));
            return result;
        } catch (Throwable error) {
            FencepostException.clearHttpStatus(error); // it may be the refusal of another key
            undo(connection, spring, error);
            throw error;
        }
    }

    /** Returns null if the result cannot be stored. */
    private byte[] encode(Object result) {
        try {
            byte[] json = codec.write(key, result, type).toString().getBytes(UTF_8);
            if (json.length > MAX_RESULT_BYTES) {
                throw new IllegalArgumentException("it has " + json.length + " bytes; the limit is 256 KiB");
            }
            return json;
        } catch (Exception | StackOverflowError error) {
            Log.warn("the work of " + key + " is done, but its result cannot be stored, so later calls fail with the "
                    + "code not-kept: " + error);
            return null;
        }
    }

    private void keep(Connection connection, byte[] result) throws SQLException {
        String shouldClean;
        try {
            List<Object> values = Arrays.asList(key, asText(result), keepSeconds);
            shouldClean = Jdbc.query(connection, withTable(Sql.ONCE_KEEP, table), values).get("should_clean");
        } catch (SQLException error) {
            if (Jdbc.has(error, "25P02")) {
                throw new FencepostException("aborted", "the work caught a database error, so it was rolled back; let "
                        + "the error pass, or put a savepoint around the statement", error);
            }
            throw error;
        }
        if (shouldClean == null) {
            throw new InvalidRequestException("the work of " + key + " has ended its transaction, so its result is "
                    + "not stored; if it has committed, later calls fail with the code not-kept; roll back now, and "
                    + "leave the commit to the caller of transactionOnce");
        }
        send(connection, (shouldClean.startsWith("t") ? withTable(Sql.ONCE_CLEAN, table) + "; " : "") + RELEASE);
    }

    /** If it cannot undo the work, the server has failed the transaction, or Spring will refuse to commit it. */
    private static void undo(Connection connection, SpringSavepoint spring, Throwable error) {
        try {
            spring.rollBack(() -> send(connection, ROLLBACK));
            send(connection, RELEASE);
        } catch (SQLException | InterruptedException | RuntimeException failure) {
            error.addSuppressed(failure);
        }
    }

    private static void send(Connection connection, String script) throws SQLException {
        // The proxy of a transaction that has timed out creates no statements, but its work must still be undone.
        Connection direct = Jdbc.identityOf(connection) instanceof Connection own ? own : connection;
        try (Statement statement = direct.createStatement()) {
            statement.execute(script);
        }
    }

    /** With preferQueryMode=simple, some versions of the driver cannot send bytes. Both can be null. */
    private static String asText(byte[] bytes) {
        return bytes == null ? null : "\\x" + HexFormat.of().formatHex(bytes);
    }

    private long remainingMs() {
        return options.waitMs() - began.elapsedMs();
    }

    private FencepostException busy(String reason) {
        return new BusyException(reason + ", so this call has done nothing; try again later", key, null)
                .withHttpStatus();
    }

    private FencepostException notKept(Throwable cause) {
        return new FencepostException("not-kept", "the work of " + key + " is done, but its result was not kept; look "
                + "its outcome up in your own data", cause).withHttpStatus();
    }
}
