package fencepost;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.JsonElement;
import com.google.gson.JsonParseException;
import com.google.gson.JsonParser;
import fencepost.jdbc.Framework;
import fencepost.jdbc.Jdbc;
import java.lang.reflect.Type;
import java.sql.Connection;
import java.sql.SQLException;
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
 * result. crates/patterns/src/request_sql.rs explains the steps, and tests/database-cases has the outcomes.
 */
final class TransactionOnce {
    // The limits of all languages.
    private static final int MAX_RESULT_BYTES = 256 * 1024;
    private static final long MIN_KEEP_MS = 10;
    private static final long MAX_KEEP_MS = TimeUnit.DAYS.toMillis(365);
    /** A call waits at least this long for its turn. Without a limit, it would deadlock with work that awaits it. */
    private static final long MIN_TURN_MS = 10_000;
    private static final Map<String, String> OURS = Map.of("answer", "ours");
    private static final Map<String, String> BUSY = Map.of("answer", "busy");
    /** Savepoints nest, so the threads that share a connection must take turns. */
    private static final Map<Object, ReentrantLock> TURNS = Collections.synchronizedMap(new WeakHashMap<>());

    private final String table;
    private final JsonCodec codec;
    private final String key;
    private final Type type;
    private final Options options;
    /** Null without a payload. */
    private final String fingerprint;
    /** Null if the key is kept for good. */
    private final Double keepSeconds;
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
        } else if (!options.keepsForGood() && (keepMs < MIN_KEEP_MS || keepMs > MAX_KEEP_MS)) {
            throw new InvalidRequestException("keepFor must be between 10 ms and 365 days; to keep the key for good, "
                    + "pass ChronoUnit.FOREVER.getDuration()");
        }
        codec.checkType(type);

        this.table = table;
        this.codec = codec;
        this.type = type;
        this.options = options;
        this.fingerprint = asText(codec.payloads.fingerprint(options.payload()));
        this.keepSeconds = options.keepsForGood() ? null : keepMs / 1000.0;
    }

    static String withTable(String statement, String table) {
        return statement.replace("{table}", '"' + table.replace(".", "\".\"") + '"');
    }

    static void requirePostgres(Connection connection) throws SQLException {
        JdbcTransaction.requirePostgres(connection, "transactionOnce", "use once instead");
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
            Framework.Memory memory = Frameworks.get().memoryOf(connection);
            Savepoint savepoint = new Savepoint(connection, turn.getHoldCount());
            Map<String, String> reply = begin(connection, savepoint);
            if (reply.get("answer").equals("ours")) {
                return workAndKeep(connection, savepoint, memory, work);
            }
            return codec.read(key, storedResult(reply), type);
        } finally {
            turn.unlock();
        }
    }

    /** Returns the reply of {@link #reserve}. Only if the key is ours does the savepoint stay. */
    private Map<String, String> begin(Connection connection, Savepoint savepoint)
            throws SQLException, InterruptedException {
        try {
            return reserve(connection, savepoint);
        } catch (Throwable error) {
            savepoint.cancel(error);
            if (Jdbc.has(error, "42P01", "3F000")) {
                throw new InvalidRequestException("the table " + table + " is missing, so the work has not run; create "
                        + "it in a migration, with createOnceTable of OnceKeys or the SQL in "
                        + "docs/reference/transaction-once.md", error);
            }
            throw error;
        }
    }

    /** Returns {@link #OURS}, or else the stored result or the reason to refuse. */
    private Map<String, String> reserve(Connection connection, Savepoint savepoint)
            throws SQLException, InterruptedException {
        List<Object> reservation = Arrays.asList(key, fingerprint, keepSeconds);
        if (!savepoint.setBefore(withTable(Sql.ONCE_RESERVE, table), reservation).isEmpty()) {
            return OURS;
        }
        String lookUp = withTable(Sql.ONCE_LOOK_UP, table);
        boolean hasWaited = false;
        Map<String, String> found;
        while ((found = Jdbc.query(connection, lookUp, reservation.subList(0, 2))).isEmpty()) {
            Map<String, String> reply = Jdbc.query(connection, withTable(Sql.ONCE_REPLACE, table), reservation);
            if (isTrue(reply.get("is_ours"))) {
                return OURS;
            } else if (hasWaited || !awaitKey(connection, reply.get("wait_for"))) {
                break;
            }
            hasWaited = true;
        }
        savepoint.release(); // a rollback could undo a statement of another thread
        return found.isEmpty() ? BUSY : found;
    }

    /** {@code lock} is null if the transaction's snapshot would hide the other's result. */
    private boolean awaitKey(Connection connection, String lock) throws SQLException, InterruptedException {
        return lock != null && remainingMs() > 0
                && TransactionLock.await(connection, List.of(Long.valueOf(lock)), this::remainingMs) == null;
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

    private <T, E extends Exception> T workAndKeep(Connection connection, Savepoint savepoint, Framework.Memory memory,
            TransactionWork<T, E> work) throws E, SQLException, InterruptedException {
        PendingInterrupt interrupt = new PendingInterrupt();
        try {
            T result = TransactionCheck.<T, E>runInOwnTransaction(() -> work.run(connection));
            interrupt.setAside();
            LazyWork.refuseUndeclared(result, type, "its writes were rolled back");
            memory.flush();
            if (keep(savepoint, encode(result))) {
                savepoint.attempt(withTable(Sql.ONCE_CLEAN, table), "expired keys stay in " + table + " for now");
            }
            return result;
        } catch (Throwable error) {
            FencepostException.clearHttpStatus(error); // it may be the refusal of another key
            interrupt.setAside();
            savepoint.undo(error, memory);
            throw error;
        } finally {
            interrupt.restore();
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
            ResultWarning.cannotStore(key, error);
            return null;
        }
    }

    /** Stores the result and releases the savepoint. Returns whether it is this call's turn to remove expired keys. */
    private boolean keep(Savepoint savepoint, byte[] result) throws SQLException {
        String shouldClean;
        try {
            List<Object> values = Arrays.asList(key, asText(result), keepSeconds);
            shouldClean = savepoint.releaseAfter(withTable(Sql.ONCE_KEEP, table), values).get("should_clean");
        } catch (SQLException error) {
            if (Jdbc.has(error, "25P02")) {
                throw new FencepostException("aborted", "the work caught a database error, so it was rolled back; let "
                        + "the error pass, or put a savepoint around the statement", error);
            } else if (Jdbc.has(error, "3B001")) {
                throw lostReservation(error);
            }
            throw error;
        }
        if (shouldClean == null) {
            throw lostReservation(null);
        }
        return isTrue(shouldClean);
    }

    private InvalidRequestException lostReservation(SQLException cause) {
        return new InvalidRequestException("the work of " + key + " has ended its transaction or its savepoint, so "
                + "its result is not stored; if it has committed, later calls fail with the code not-kept; roll back "
                + "now, and leave the commit to the caller of transactionOnce; with an old pgjdbc, turn "
                + "cleanupSavepoints off", cause);
    }

    /** The driver gives "t" or "true", depending on whether it has prepared the statement. */
    private static boolean isTrue(String value) {
        return value.startsWith("t");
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
