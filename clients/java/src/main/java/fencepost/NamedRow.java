package fencepost;

import com.google.gson.JsonArray;
import com.google.gson.JsonObject;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.Map;

/**
 * The two steps that a fenced transaction takes for each named row: the advance before the work, and the check before
 * the commit. The server writes the row's statements, in prepare.sql.
 */
final class NamedRow {
    final FencedRow row;

    private final Several held;
    private String read;
    private String touch;
    private String advancedVersion;

    /** {@code version} is the transaction that wrote the row last, or null if a view or a column grant hides that. */
    private record Reading(long fence, String version, boolean isWrittenByUs) {}

    NamedRow(FencedRow row, Several held) {
        this.row = row;
        this.held = held;
    }

    /** Returns the text that shows leases to a table's triggers. New rows get the first. */
    static String declaration(String mode, List<String> locks, Several held) {
        StringBuilder text = new StringBuilder(":");
        text.append(locks.size() == 1 ? Long.toString(held.fence(locks.get(0))) : "several").append(':').append(mode);
        locks.forEach(lock -> text.append('\n').append(lock).append('\t').append(held.fence(lock)));
        return text.toString();
    }

    /** Gives the row our fence, which shuts out all earlier holders. Unless null, {@code wait} is the lock_timeout. */
    void advance(Connection connection, String wait) throws SQLException, InterruptedException {
        Map<String, String> statements = Jdbc.query(connection, Sql.PREPARE, List.of(describe(wait))).get(0);
        read = statements.get("read");
        touch = statements.get("touch");

        Reading found = advanceWith(connection, statements.get("advance"));
        if (found == null) {
            found = readWith(connection, read);
        }

        long fence = held.fence(row.lock);
        if (found == null && !row.mayBeMissing) {
            throw FencepostException.of("missing-row", "the row of " + row.table + " under " + row.lock + " does not "
                    + "exist or is hidden, so the work has not run; call missingOk() if the work may create it, and "
                    + "with row-level security, set the tenant on the connection");
        } else if (found != null && found.fence() < fence) {
            throw notStrict(null);
        } else if (found != null && found.fence() > fence) {
            throw new StaleException("stale", "a row of " + row.table + " has seen the fence " + found.fence(), null);
        }
        advancedVersion = found == null ? null : found.version();
    }

    /**
     * Checks that no other holder has reached the row, which then stays locked until the commit. Returns false if the
     * row cannot prove that, so the store must confirm the lease. An inserted row has the fence of {@code firstLock}.
     */
    boolean provesLease(Connection connection, String firstLock) throws SQLException {
        Reading found = readWith(connection, read);
        if (found == null) {
            return false;
        }
        if (row.mayBeMissing && found.fence() == 0) {
            throw notStrict(null);
        }

        boolean hasOurFence = found.fence() == held.fence(row.lock) || found.fence() == held.fence(firstLock);
        if (found.version() == null && hasOurFence) {
            return false; // another lock can issue the same number
        }
        boolean isUnchanged = found.version() != null && found.version().equals(advancedVersion);
        if (!isUnchanged && !(found.isWrittenByUs() && hasOurFence)) {
            // If the writer was another holder, the table rejects an update and names the reason.
            Jdbc.query(connection, touch, row.key.values());
        }
        return !row.mayBeMissing; // such a row may have had no fence during the work
    }

    private String describe(String wait) {
        JsonArray key = new JsonArray();
        row.key.keySet().forEach(key::add);
        JsonObject given = new JsonObject();
        given.addProperty("declaration", declaration("advance", List.of(row.lock), held));
        given.addProperty("table", row.table);
        given.addProperty("column", row.column);
        given.add("key", key);
        given.addProperty("marker", "?");
        given.addProperty("wait", wait);
        return given.toString();
    }

    private Reading advanceWith(Connection connection, String statement) throws SQLException, InterruptedException {
        try {
            return readingOf(Jdbc.queryInterruptibly(connection, statement, row.key.values()));
        } catch (SQLException error) {
            // A misspelt column of the key has the same code.
            String firstLine = String.valueOf(error.getMessage()).split("\n")[0];
            if (Jdbc.has(error, "42703") && List.of(firstLine.split("(?U)\\W")).contains(row.column)) {
                throw notStrict(error);
            } else if (Jdbc.has(error, "42703", "42P01")) {
                throw new InvalidRequestException(Jdbc.messageOf(error) + ", so the work has not run; name the table "
                        + "and the key's columns as the database spells them, and not as your ORM does", error);
            }
            throw error;
        }
    }

    private Reading readWith(Connection connection, String statement) throws SQLException {
        return readingOf(Jdbc.query(connection, statement, row.key.values()));
    }

    /** Returns null if there is no row. */
    private Reading readingOf(List<Map<String, String>> rows) {
        if (rows.size() > 1) {
            throw new InvalidRequestException("several rows of " + row.table + " have this key; name a unique one");
        }
        if (rows.isEmpty()) {
            return null;
        }
        Map<String, String> found = rows.get(0);
        return new Reading(Long.parseLong(found.get("fence")), found.get("version"), "1".equals(found.get("is_own")));
    }

    private InvalidRequestException notStrict(SQLException cause) {
        return new InvalidRequestException(row.table + " is not a strict table, so nothing was committed; call "
                + "FencepostSchema.of(url).fenceTable(\"" + row.table + "\", lock) first, with a pattern such as "
                + "\"orders/{id}\"", cause);
    }
}
