import static java.nio.charset.StandardCharsets.UTF_8;

import com.zaxxer.hikari.HikariDataSource;
import fencepost.OnceKeys;
import fencepost.Options;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.URI;
import java.security.MessageDigest;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.Collections;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicInteger;

/** The worker for transactionOnce with JDBC. ../once.py has the protocol. */
final class OnceWorker {
    private static final String PAYLOAD = "cart";
    private static final String RESERVE =
            "INSERT INTO fencepost_requests VALUES (?, ?, '', now() + interval '1 day') ON CONFLICT (key) DO NOTHING";
    private static final String KEEP = "UPDATE fencepost_requests SET result = ? WHERE key = ?";
    private static final String LOOK_UP = "SELECT result FROM fencepost_requests WHERE key = ? AND fingerprint = ?";
    private static final HikariDataSource POOL = new HikariDataSource();

    private final String method;
    private final int first;
    private final int span;
    private final OnceKeys keys;
    private final AtomicInteger count = new AtomicInteger();

    private OnceWorker(String[] request) {
        method = request[0];
        first = Integer.parseInt(request[2]);
        span = Integer.parseInt(request[3]);
        keys = new OnceKeys().table(request[5]);
        if (POOL.getJdbcUrl() == null) {
            URI database = URI.create(request[6]);
            POOL.setJdbcUrl("jdbc:postgresql://" + database.getHost() + ":" + database.getPort() + database.getPath());
            POOL.setUsername(database.getUserInfo());
        }
    }

    public static void main(String[] args) throws Exception {
        ExecutorService threads = Executors.newCachedThreadPool();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        try {
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                String[] words = line.split(" ");
                OnceWorker worker = new OnceWorker(words);

                long began = System.nanoTime();
                Callable<Long> task = () -> worker.repeat(began + Long.parseLong(words[4]) * 1_000_000);
                long total = 0;
                for (Future<Long> done : threads.invokeAll(Collections.nCopies(Integer.parseInt(words[1]), task))) {
                    total += done.get();
                }
                System.out.println(worker.count + " " + (System.nanoTime() - began) / 1e9 + " " + total);
            }
        } finally {
            threads.shutdownNow();
        }
    }

    /** Returns the sum of the results. */
    private long repeat(long end) throws Exception {
        long total = 0;
        while (System.nanoTime() - end < 0) {
            int id = first + count.getAndIncrement() % span;
            try (Connection db = POOL.getConnection()) {
                db.setAutoCommit(false);
                total += method.equals("once") ? once(db, "order/" + id, id) : byHand(db, "order/" + id, id);
                db.commit();
            }
        }
        return total;
    }

    private int once(Connection db, String key, int id) throws Exception {
        return keys.transactionOnce(db, key, int.class, Options.tryOnce().payload(PAYLOAD), tx -> placeOrder(tx, id));
    }

    private static int byHand(Connection db, String key, int id) throws Exception {
        byte[] fingerprint = MessageDigest.getInstance("SHA-256").digest(PAYLOAD.getBytes(UTF_8));
        if (update(db, RESERVE, key, fingerprint) == 0) {
            try (PreparedStatement lookUp = prepare(db, LOOK_UP, key, fingerprint)) {
                return Integer.parseInt(new String(firstRow(lookUp).getBytes(1), UTF_8));
            }
        }
        int result = placeOrder(db, id);
        update(db, KEEP, Integer.toString(result).getBytes(UTF_8), key);
        return result;
    }

    private static int placeOrder(Connection db, int id) throws SQLException {
        try (PreparedStatement insert = prepare(db, "INSERT INTO orders VALUES (?) RETURNING id", id)) {
            return firstRow(insert).getInt(1);
        }
    }

    private static int update(Connection db, String sql, Object... values) throws SQLException {
        try (PreparedStatement statement = prepare(db, sql, values)) {
            return statement.executeUpdate();
        }
    }

    private static PreparedStatement prepare(Connection db, String sql, Object... values) throws SQLException {
        PreparedStatement statement = db.prepareStatement(sql);
        for (int place = 0; place < values.length; place++) {
            statement.setObject(place + 1, values[place]);
        }
        return statement;
    }

    private static ResultSet firstRow(PreparedStatement statement) throws SQLException {
        ResultSet rows = statement.executeQuery();
        rows.next();
        return rows;
    }
}
