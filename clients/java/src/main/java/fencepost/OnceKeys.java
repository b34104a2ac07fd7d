package fencepost;

import com.google.gson.Gson;
import fencepost.jdbc.Jdbc;
import java.lang.reflect.Type;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.Objects;
import javax.sql.DataSource;

/**
 * Does work exactly once for each key, inside your own PostgreSQL transaction. The key and the result are rows of that
 * transaction, so they commit or roll back with the work, and no crash, pause or lost reply can repeat it. You need no
 * store, only a table that you {@linkplain #createOnceTable(Connection) create in a migration}. Create one object, and
 * share it between threads.
 *
 * <pre>{@code
 * OnceKeys keys = new OnceKeys();
 *
 * connection.setAutoCommit(false);
 * long order = keys.transactionOnce(connection, key, Long.class, options, db -> insertOrder(db));
 * connection.commit();
 * }</pre>
 *
 * <p>All languages share these keys, but <b>those of {@link Fencepost#once} are separate</b>.
 */
public final class OnceKeys {
    private final String table;
    /** Null unless the program has its own. */
    private final Gson gson;
    /** Null unless the program has its own. */
    private final Object objectMapper;
    private final JsonCodec codec;

    /** Keeps the keys in the table {@code fencepost_requests}. */
    public OnceKeys() {
        this("fencepost_requests", null, null);
    }

    private OnceKeys(String table, Gson gson, Object objectMapper) {
        if (!table.matches("[\\w-]{1,63}(\\.[\\w-]{1,63})?")) {
            throw new InvalidRequestException(
                    "the table must be TABLE or SCHEMA.TABLE, each with 1 to 63 ASCII letters, digits, _ or -");
        }
        this.table = table;
        this.gson = gson;
        this.objectMapper = objectMapper;
        this.codec = gson == null && objectMapper == null ? JsonCodec.DEFAULT : JsonCodec.of(gson, objectMapper);
    }

    /** Returns a copy that keeps its keys in another table, which can be {@code TABLE} or {@code SCHEMA.TABLE}. */
    public OnceKeys table(String table) {
        return new OnceKeys(table, gson, objectMapper);
    }

    /** Returns a copy that converts results and payloads as {@link Fencepost.Builder#gson} says. */
    public OnceKeys gson(Gson gson) {
        return new OnceKeys(table, Objects.requireNonNull(gson), objectMapper);
    }

    /** Returns a copy that converts results as {@link Fencepost.Builder#jackson} says. */
    public OnceKeys jackson(Object objectMapper) {
        return new OnceKeys(table, gson, Objects.requireNonNull(objectMapper));
    }

    /** Like the form for a {@code Connection}, on one from this pool, which it commits. */
    public void createOnceTable(DataSource pool) throws SQLException {
        try (Connection connection = pool.getConnection()) {
            createOnceTable(connection);
            if (!connection.getAutoCommit()) {
                connection.commit();
            }
        }
    }

    /**
     * Creates the table unless it exists, and leaves any commit to you. If an existing table lacks its index, this logs
     * a warning with the statement that adds it.
     *
     * <p>Call it in a migration, and not when your program starts. Otherwise a table that somebody has dropped would
     * come back empty, and retries would repeat their work without any error.
     */
    public void createOnceTable(Connection connection) throws SQLException {
        TransactionOnce.requirePostgres(connection);
        Jdbc.query(connection, TransactionOnce.withTable(Sql.ONCE_CREATE, table), List.of());
        String check = TransactionOnce.withTable(Sql.ONCE_MISSING_INDEX, table);
        Jdbc.query(connection, check, List.of()).values().forEach(Log::warn);
    }

    /**
     * Runs {@code work} in the open transaction of this connection, unless a committed one or this one has already done
     * so for {@code key}. In that case it returns the stored result. The options can have a wait timeout,
     * {@link Options#payload} and {@link Options#keepFor}, and results and errors are those of {@link Fencepost#once}.
     *
     * <p>If the work fails or the wait is interrupted, the call is rolled back, and your transaction can go on.
     *
     * @throws BusyException if another transaction still had the key when the wait timeout expired
     * @throws InvalidRequestException if no transaction is open, or the table is missing
     * @throws InterruptedException if the thread is interrupted while it waits
     */
    public <T, E extends Exception> T transactionOnce(Connection connection, String key, Class<T> type,
            Options options, TransactionWork<T, E> work) throws E, SQLException, InterruptedException {
        return new TransactionOnce(table, codec, key, type, options).run(connection, work);
    }

    /** Like the form with a {@code Class}, for a generic type such as {@code List<Ticket>}. */
    public <T, E extends Exception> T transactionOnce(Connection connection, String key, ResultType<T> type,
            Options options, TransactionWork<T, E> work) throws E, SQLException, InterruptedException {
        return new TransactionOnce(table, codec, key, type.type, options).run(connection, work);
    }

    /**
     * Like the form for a {@code Connection}, in the transaction that Spring has begun for this pool. It adds no
     * checked exceptions to those of your work, because {@code @Transactional} commits after a checked one.
     *
     * @throws InvalidRequestException if Spring has no such transaction on this thread
     * @throws FencepostException with the code {@code database} for a {@code SQLException}, or {@code interrupted}; the
     *     original exception is its cause
     */
    public <T, E extends Exception> T transactionOnce(DataSource pool, String key, Class<T> type, Options options,
            TransactionWork<T, E> work) throws E {
        return runInFramework(pool, key, type, options, work);
    }

    /** Like the form with a {@code Class}, for a generic type such as {@code List<Ticket>}. */
    public <T, E extends Exception> T transactionOnce(DataSource pool, String key, ResultType<T> type, Options options,
            TransactionWork<T, E> work) throws E {
        return runInFramework(pool, key, type.type, options, work);
    }

    private <T, E extends Exception> T runInFramework(DataSource pool, String key, Type type, Options options,
            TransactionWork<T, E> work) throws E {
        TransactionOnce call = new TransactionOnce(table, codec, key, type, options);
        try (Connection connection = Frameworks.get().connectionOf(pool)) {
            if (connection == null) {
                throw new InvalidRequestException("Spring has no transaction on this DataSource, so the work has not "
                        + "run; make the method @Transactional, or without Spring, pass your transaction's Connection");
            }
            return call.run(connection, work);
        } catch (SQLException error) {
            throw new FencepostException("database", "a statement has failed, so the work of " + key + " is not done: "
                    + error.getMessage(), error);
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
            throw new FencepostException("interrupted", "the work of " + key + " is not done, because the thread was "
                    + "interrupted", error);
        }
    }
}
