import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import fencepost.CommitUnknownException;
import fencepost.FencedRow;
import fencepost.Fencepost;
import fencepost.FencepostException;
import fencepost.FencepostSchema;
import fencepost.InvalidRequestException;
import fencepost.Options;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.sql.Date;
import java.sql.Time;
import java.sql.Timestamp;
import java.time.LocalDate;
import java.time.LocalDateTime;
import java.time.LocalTime;
import java.time.OffsetDateTime;
import java.time.OffsetTime;
import java.util.List;
import java.util.TimeZone;
import java.util.UUID;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import org.postgresql.util.PGInterval;

/** What fenced sends to the database. With Spring on the class path, it does so in Spring's transactions. */
final class FencedStepChecks {
    private final Fencepost locks = Processes.openClient();

    /** The row's key is {@code value} in Java, and {@code literal} in SQL. */
    private record Key(String type, String literal, Object value) {}

    @Test
    void requests() throws Exception {
        Shop.createOrders("orders/{id}");
        Wire wire = new Wire();
        for (boolean autoCommit : List.of(true, false)) {
            HikariDataSource pool = Shop.pool(wire.url, 1);
            pool.setAutoCommit(autoCommit);
            locks.fenced(pool, List.of(Shop.order(1)), Shop.WAIT, db -> 0);
            for (int count : List.of(1, 20)) {
                List<FencedRow> rows = IntStream.rangeClosed(1, count).mapToObj(Shop::order).toList();
                countRequests(wire, () -> locks.fenced(pool, rows, Shop.WAIT, db -> 0));
            }
        }
    }

    /** The driver sends a statement differently after its fifth use. */
    static void countRequests(Wire wire, Threads.Step call) throws Exception {
        for (int turn = 0; turn < 7; turn++) {
            wire.requests.set(0);
            call.run();
            assertEquals(3, wire.requests.get());
        }
    }

    @Test
    void cuts() throws Exception {
        Shop.createOrders("orders/{id}");
        Wire wire = new Wire();
        HikariDataSource pool = Shop.pool(wire.url, 1);
        List<FencedRow> rows = List.of(Shop.order(1), Shop.order(2));
        for (Options options : List.of(Shop.WAIT, Shop.WAIT.setup(db -> Shop.ask(db, "SET LOCAL app.tenant = 1")))) {
            cutEachRequest(wire, () -> locks.fenced(pool, rows, options, db -> Shop.addOne(db, 1)));
        }
    }

    /** {@code addOne} is a call that adds 1 to the first order. */
    static void cutEachRequest(Wire wire, Threads.Step addOne) throws Exception {
        addOne.run();
        wire.cutAt(0, null);
        addOne.run();
        int requests = wire.requests.get();

        for (int request = 1; request <= requests; request++) {
            for (Wire.Cut cut : Wire.Cut.values()) {
                int before = Shop.total(1);
                wire.cutAt(request, cut);
                Exception error = assertThrows(Exception.class, addOne::run);
                wire.cutAt(0, null);
                addOne.run(); // it also waits until the server has ended the transaction that was cut

                String report = cut + " at request " + request + ": " + error;
                int committed = Shop.total(1) - before - 1;
                assertTrue(error instanceof CommitUnknownException == (request == requests), report);
                assertTrue(committed == 0 || committed == 1 && error instanceof CommitUnknownException, report);
            }
        }
    }

    @Test
    void keys() throws Exception {
        TimeZone.setDefault(TimeZone.getTimeZone("Asia/Kolkata"));
        UUID uuid = UUID.randomUUID();
        String time = "2026-03-01 10:00:00.5";
        List<Key> keys = List.of(
                new Key("text", "100%s ''?\\\"é😀 {schema}", "100%s '?\\\"é😀 {schema}"),
                new Key("text", "x", 'x'),
                new Key("citext", "Ann", "aNN"),
                new Key("uuid", uuid.toString(), uuid),
                new Key("uuid", uuid.toString(), uuid.toString()),
                new Key("bytea", "\\x00ff25", new byte[] {0, -1, '%'}),
                new Key("boolean", "true", true),
                new Key("bigint", "9007199254740993", 9007199254740993L),
                new Key("bigint", "1000", new BigDecimal("1.0E+3")),
                new Key("int", "7", new BigDecimal("7.00")),
                new Key("int", "7", 7.0),
                new Key("smallint", "7", (byte) 7),
                new Key("numeric", "0.00000010", new BigDecimal("1E-7")),
                new Key("numeric", "123456789012345678901234567890", new BigInteger("123456789012345678901234567890")),
                new Key("real", "0.1", 0.1f),
                new Key("float", "NaN", Double.NaN),
                new Key("date", "2026-03-01", Date.valueOf("2026-03-01")),
                new Key("date", "0044-03-15 BC", LocalDate.of(-43, 3, 15)),
                new Key("date", "infinity", LocalDate.MAX),
                new Key("time", "10:00", Time.valueOf("10:00:00")),
                new Key("time", "10:00", LocalTime.of(10, 0)),
                new Key("timetz", "10:00+02", OffsetTime.parse("10:00+02:00")),
                new Key("timestamp", time, Timestamp.valueOf(time)),
                new Key("timestamp", time, LocalDateTime.parse("2026-03-01T10:00:00.5")),
                new Key("timestamp", time, OffsetDateTime.parse("2026-03-01T04:30:00.5Z")),
                new Key("timestamptz", time + "+05:30", Timestamp.valueOf(time)),
                new Key("timestamptz", time + "+02", OffsetDateTime.parse("2026-03-01T08:00:00.5Z")),
                new Key("interval", "1 day", new PGInterval("1 day")),
                new Key("int[]", "{1,2}", new int[] {1, 2}));

        Shop.send("CREATE EXTENSION citext; CREATE SCHEMA \"Odd?\"; CREATE TABLE \"Odd?\".things (id int PRIMARY KEY)");
        for (int place = 0; place < keys.size(); place++) {
            Key key = keys.get(place);
            String column = "\"%" + place + "\" " + key.type;
            Shop.send("ALTER TABLE \"Odd?\".things ADD " + column + " DEFAULT '" + key.literal + "'");
        }
        Shop.send("INSERT INTO \"Odd?\".things (id) VALUES (1)");
        FencepostSchema.of(Shop.URL).fenceTable("Odd?.things", "things/{id}");

        HikariDataSource pool = Shop.pool(Shop.URL, 1);
        FencedRow keyless = FencedRow.of("things/1", "Odd?.things");
        FencedRow all = keyless;
        for (int place = 0; place < keys.size(); place++) {
            FencedRow row = keyless.key("%" + place, keys.get(place).value);
            try {
                locks.fenced(pool, List.of(row), Shop.WAIT, db -> 0);
            } catch (Exception error) {
                throw new AssertionError(keys.get(place).toString(), error);
            }
            all = all.key("%" + place, keys.get(place).value);
        }
        for (int turn = 0; turn < 7; turn++) { // the driver sends some types in binary after the fifth use
            locks.fenced(pool, List.of(all), Shop.WAIT, db -> 0);
        }
        List<FencedRow> other = List.of(keyless.key("%5", new byte[] {0}));
        assertEquals("missing-row",
                assertThrows(FencepostException.class, () -> locks.fenced(pool, other, Shop.WAIT, db -> 0)).code());
    }

    @Test
    void driverOptions() throws Exception {
        Shop.createOrders("orders/{id}");
        List<String> options = List.of("preferQueryMode=simple", "autosave=always&cleanupSavepoints=true",
                "stringtype=unspecified", "options=-c%20default_transaction_isolation=serializable");
        for (String option : options) {
            HikariDataSource pool = Shop.pool(Shop.URL + "&" + option, 1);
            String usual = Shop.send("SHOW transaction_isolation");
            String level = locks.fenced(pool, List.of(Shop.order(1)), Shop.WAIT, db -> {
                Shop.addOne(db, 1);
                return Shop.ask(db, "SHOW transaction_isolation");
            });
            assertEquals(option.contains("serializable") ? "serializable" : usual, level);
        }
        assertEquals(options.size(), Shop.total(1));
    }

    @Test
    void oldTable() throws Exception {
        Shop.createOrders("orders/{id}");
        Shop.send("DROP FUNCTION " + Shop.send("SELECT string_agg(oid::regprocedure::text, ', ') FROM pg_proc "
                + "WHERE proname ~ '^fencepost_(advance_rows|begin_work|check_rows)$'"));

        HikariDataSource pool = Shop.pool(Shop.URL, 1);
        Threads.Step call = () -> locks.fenced(pool, List.of(Shop.order(1)), Shop.WAIT, db -> Shop.addOne(db, 1));
        String message = assertThrows(InvalidRequestException.class, call::run).getMessage();
        assertTrue(message.matches("orders is not a strict table.*`fencepost fence-table --strict orders`.*"), message);
        FencepostSchema.of(Shop.URL).fenceTable("orders", "orders/{id}");
        call.run();
        assertEquals(1, Shop.total(1));
    }
}
