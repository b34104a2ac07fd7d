package fencepost;

import static java.nio.charset.StandardCharsets.UTF_8;

import fencepost.jdbc.Jdbc;
import java.nio.ByteBuffer;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Collection;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.SortedMap;
import java.util.TreeMap;
import java.util.function.LongSupplier;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import javax.sql.DataSource;

/**
 * Locks inside your own PostgreSQL transaction, which the server holds until that ends. The locks and your writes end
 * together, so you need no store, lease or fence. Read your data only after the call, and name all the locks that you
 * need in one call, since two such calls cannot deadlock.
 *
 * <pre>{@code
 * connection.setAutoCommit(false);
 * TransactionLock.of("rooms/7").take(connection, Options.waitAtMost(Duration.ofSeconds(5)));
 * book(connection, 7);
 * connection.commit();
 * }</pre>
 *
 * <p>A transaction lock excludes those of the other languages, but <b>not a lease of the same name</b>.
 */
public final class TransactionLock {
    private static final int MAX_NAMES = 1000;
    private static final int MAX_NAME_BYTES = 512;
    /** A longer wait takes several requests, each of which joins the server's queue again. */
    private static final long LONGEST_WAIT_MS = 86_400_000;
    /** What the other languages refuse in a name: a character that nobody sees would make it a different lock. */
    private static final Pattern INVISIBLE = Pattern.compile("^\\x{feff}|[\\p{Cc}\\p{Cs}]|"
            + "[\\p{IsWhite_Space}\\xad\\x{200b}-\\x{200f}\\x{202a}-\\x{202e}\\x{2060}-\\x{2069}\\x{feff}]\\z");

    /** The names by their keys, in the order in which all clients take them. */
    private final SortedMap<Long, String> locks = new TreeMap<>();

    private TransactionLock(String namespace, Collection<String> names) {
        checked("namespace", namespace);
        for (Iterator<String> rest = names.iterator(); rest.hasNext() && locks.size() <= MAX_NAMES; ) {
            String name = checked("lock name", rest.next());
            locks.put(key(namespace, name), name);
        }
        if (locks.isEmpty() || locks.size() > MAX_NAMES) {
            throw new InvalidRequestException("the call names " + names.size() + " locks; pass 1 to " + MAX_NAMES);
        }
    }

    /** Names the locks, without taking them. */
    public static TransactionLock of(String... names) {
        return of(List.of(names));
    }

    /** Names up to 1,000 locks, without taking them. */
    public static TransactionLock of(Collection<String> names) {
        return new TransactionLock("fencepost", names);
    }

    /** Returns the same names in another namespace, which keeps them apart from other applications' locks. */
    public TransactionLock namespace(String namespace) {
        return new TransactionLock(namespace, locks.values());
    }

    /**
     * Takes all the locks or none, in the open transaction of this connection. The options can have only a wait
     * timeout.
     *
     * @throws BusyException if the wait timeout has expired; the transaction can then go on
     * @throws InvalidRequestException where the lock would protect nothing: in auto-commit mode, on a standby, and
     *     above the isolation level {@code READ COMMITTED}
     * @throws InterruptedException if the thread is interrupted; roll the transaction back then
     */
    public void take(Connection connection, Options options) throws SQLException, InterruptedException {
        options.refuseThoseOfFenced();
        if (!options.toFields().keySet().isEmpty()) {
            throw new InvalidRequestException("a transaction lock has no lease, so pass only a wait timeout");
        }
        JdbcTransaction.requirePostgres(connection, "a transaction lock");
        if (connection.getAutoCommit()) {
            throw outsideTransaction();
        }

        Stopwatch began = new Stopwatch();
        List<String> first = List.of(locks.firstKey().toString());
        if (locks.size() == 1 && answerOf(Jdbc.query(connection, Sql.LOCK_TRY, first)).equals("taken")) {
            return;
        }
        Long busy = await(connection, locks.keySet(), () -> options.waitMs() - began.elapsedMs());
        if (busy != null) {
            String lock = locks.get(busy);
            String message = "another transaction holds " + lock + ", so this call has taken no lock";
            throw new BusyException(message, lock, null);
        }
    }

    /** Takes all the advisory locks and returns null, or else takes none and returns the one that stayed busy. */
    static Long await(Connection connection, Collection<Long> locks, LongSupplier remainingMs)
            throws SQLException, InterruptedException {
        // The driver sends a script without a statement of another thread in between, so overlapping calls take turns.
        String script = String.join("; ", Sql.LOCK_ARGUMENTS, Sql.LOCK_WAIT, Sql.LOCK_ANSWER);
        String keys = locks.stream().map(String::valueOf).collect(Collectors.joining(",", "{", "}"));
        while (!Thread.interrupted()) {
            long longestMs = Math.min(Jdbc.timeoutMs(connection) / 2, LONGEST_WAIT_MS);
            long leftMs = Math.min(Math.max(remainingMs.getAsLong(), 0), longestMs);
            String answer = answerOf(InterruptibleQuery.run(connection, script, List.of(leftMs + " ms", keys, keys)));
            if (answer.equals("taken")) {
                return null;
            }
            if (remainingMs.getAsLong() <= 0) {
                return Long.valueOf(answer);
            }
        }
        throw new InterruptedException();
    }

    /**
     * Like {@link #take(Connection, Options)}, in the transaction that Spring has begun for this pool. It throws only
     * unchecked exceptions, because {@code @Transactional} commits after a checked one. If the transaction has a
     * timeout, that also ends the wait, with Spring's {@code TransactionTimedOutException}.
     *
     * @throws InvalidRequestException if Spring has no such transaction on this thread
     * @throws FencepostException with the code {@code database} if a statement fails, as after a deadlock, or
     *     {@code interrupted}; the original exception is its cause
     */
    public void take(DataSource pool, Options options) {
        try (Connection connection = Frameworks.get().connectionOf(pool)) {
            if (connection == null) {
                throw new InvalidRequestException("Spring has no transaction on this DataSource, so the lock would end "
                        + "at once; make the method @Transactional, or without Spring, pass your transaction's "
                        + "Connection");
            }
            take(connection, options);
        } catch (SQLException error) {
            throw new FencepostException("database", "cannot take the transaction lock: " + error.getMessage(), error);
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
            throw new FencepostException("interrupted", "the wait for a transaction lock was interrupted", error);
        }
    }

    /** Returns the server's answer, unless that is a refusal. */
    private static String answerOf(Map<String, String> reply) {
        String answer = reply.get("answer");
        return switch (answer) {
            case "outside" -> throw outsideTransaction();
            case "standby" -> throw new InvalidRequestException(
                    "the server is a standby, where a lock excludes no writer; connect to the primary");
            case "snapshot" -> throw new InvalidRequestException("the transaction's snapshot would hide the writes of "
                    + "the lock's last holder; use the isolation level READ COMMITTED");
            default -> answer;
        };
    }

    private static InvalidRequestException outsideTransaction() {
        return new InvalidRequestException("no transaction is open, so the lock would end at once; call "
                + "setAutoCommit(false) first, or in Spring, pass the DataSource inside a @Transactional method");
    }

    private static long key(String namespace, String name) {
        return ByteBuffer.wrap(Payloads.sha256((namespace + "\0" + name).getBytes(UTF_8))).getLong();
    }

    static String checked(String what, String name) {
        boolean isTooLong = name.length() > MAX_NAME_BYTES || name.getBytes(UTF_8).length > MAX_NAME_BYTES;
        if (name.isEmpty() || isTooLong || INVISIBLE.matcher(name).find()) {
            throw InvalidRequestException.aboutName("the " + what + " must have 1 to " + MAX_NAME_BYTES
                    + " bytes, without control characters or an invisible end");
        }
        return name;
    }
}
