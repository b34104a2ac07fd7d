package fencepost;

import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Objects;

/**
 * A row that a fenced transaction reads or writes, and the lock that protects it. Each method returns a copy.
 *
 * <pre>{@code
 * FencedRow order = FencedRow.of("orders/1001", "orders").key("id", 1001);
 * }</pre>
 */
public final class FencedRow {
    final String lock;
    final String table;
    final Map<String, Object> key;
    final String column;
    final boolean mayBeMissing;

    private FencedRow(String lock, String table, Map<String, Object> key, String column, boolean mayBeMissing) {
        this.lock = Objects.requireNonNull(lock);
        this.table = Objects.requireNonNull(table);
        this.key = key;
        this.column = Objects.requireNonNull(column);
        this.mayBeMissing = mayBeMissing;
    }

    /**
     * Starts describing a row. Always protect a row with the same lock.
     *
     * @param table {@code TABLE} or {@code SCHEMA.TABLE}, as the database spells it, which is usually in lower case
     */
    public static FencedRow of(String lock, String table) {
        return new FencedRow(lock, table, Map.of(), "fence", false);
    }

    /** Identifies the row by its primary key or another unique key. For a composite key, call this once per column. */
    public FencedRow key(String name, Object value) {
        if (key.containsKey(name)) {
            throw new InvalidRequestException("the key already has the column " + name + "; for several rows, pass a "
                    + "FencedRow for each");
        }
        if (value instanceof Double wide && Math.ulp(wide) > 1 || value instanceof Float small && Math.ulp(small) > 1) {
            throw new InvalidRequestException("the key of " + table + " is too large for a floating-point number, so "
                    + "it may be rounded to that of another row; keep it as a long, also in the lock's name");
        }
        Map<String, Object> longer = new LinkedHashMap<>(key);
        longer.put(Objects.requireNonNull(name), Objects.requireNonNull(value, "a key cannot be null"));
        return new FencedRow(lock, table, longer, column, mayBeMissing);
    }

    /** Sets the name of the table's fence column, which is {@code fence} by default. */
    public FencedRow column(String name) {
        return new FencedRow(lock, table, key, name, mayBeMissing);
    }

    /**
     * Allows the row to be missing, for work that may have to create it. A missing row cannot record your fence, so
     * create it with a plain {@code INSERT}, which fails if an older holder has done so too, and never with an upsert.
     * Don't use this for a row that row-level security hides, which would then go unprotected.
     */
    public FencedRow missingOk() {
        return new FencedRow(lock, table, key, column, true);
    }
}
