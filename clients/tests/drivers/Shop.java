import com.zaxxer.hikari.HikariDataSource;
import fencepost.FencedRow;
import fencepost.FencepostSchema;
import fencepost.Options;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Future;

/** The database in {@code DATABASE_URL}, for the checks that ../src/java-database.test.ts runs. */
final class Shop {
    static final String URL = System.getenv("DATABASE_URL");
    static final Options WAIT = Options.waitAtMost(Duration.ofSeconds(60));

    interface User {
        void run(int number) throws Exception;
    }

    private Shop() {}

    /** Creates a strict table with the orders 1 to 100, whose totals are 0. */
    static void createOrders(String lock) {
        send("CREATE TABLE orders AS SELECT generate_series(1, 100)::bigint AS id, 0 AS total; "
                + "ALTER TABLE orders ADD PRIMARY KEY (id)");
        FencepostSchema.of(URL).fenceTable("orders", lock);
    }

    static FencedRow order(int id) {
        return FencedRow.of("orders/" + id, "orders").key("id", id);
    }

    /** It reads and then writes, so calls that overlap lose updates. */
    static int addOne(Connection db, int id) throws SQLException {
        int total = Integer.parseInt(ask(db, "SELECT total FROM orders WHERE id = " + id));
        return db.createStatement().executeUpdate("UPDATE orders SET total = " + (total + 1) + " WHERE id = " + id);
    }

    static int total(int id) {
        return Integer.parseInt(send("SELECT total FROM orders WHERE id = " + id));
    }

    static boolean hasWaiter() {
        return send("SELECT 1 FROM pg_locks WHERE NOT granted") != null;
    }

    static HikariDataSource pool(String url, int size) {
        HikariDataSource pool = new HikariDataSource();
        pool.setJdbcUrl("jdbc:" + url);
        pool.setMaximumPoolSize(size);
        pool.setConnectionTimeout(20_000);
        return pool;
    }

    static Connection begin(String url) throws SQLException {
        Connection connection = DriverManager.getConnection("jdbc:" + url);
        connection.setAutoCommit(false);
        return connection;
    }

    /** Like {@link #ask}, on a connection of its own. */
    static String send(String script) {
        try (Connection connection = DriverManager.getConnection("jdbc:" + URL)) {
            return ask(connection, script);
        } catch (SQLException error) {
            throw new AssertionError(error);
        }
    }

    /** Returns the first value of the result, or null. */
    static String ask(Connection connection, String script) throws SQLException {
        var statement = connection.createStatement();
        ResultSet rows = statement.execute(script) ? statement.getResultSet() : null;
        return rows != null && rows.next() ? rows.getString(1) : null;
    }

    /** Runs each user on a thread. Their numbers start at 1. */
    static void together(int count, User user) throws Exception {
        List<Future<?>> users = new ArrayList<>();
        for (int number = 1; number <= count; number++) {
            int own = number;
            users.add(Threads.onAnotherThread(() -> user.run(own)));
        }
        for (Future<?> each : users) {
            each.get();
        }
    }
}
