import static java.nio.charset.StandardCharsets.UTF_8;

import com.zaxxer.hikari.HikariDataSource;
import fencepost.FencedRow;
import fencepost.Fencepost;
import fencepost.Options;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.URI;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.ThreadLocalRandom;

/** The worker for fenced transactions with JDBC. The argument is the program, and ../fenced.py has the protocol. */
final class FencedWorker {
    private static final int TASKS = 8;
    private static final int ROWS = 64;

    private final HikariDataSource pool = new HikariDataSource();
    private final Fencepost locks;

    private FencedWorker(URI database, String store, Path program) {
        pool.setJdbcUrl("jdbc:postgresql://" + database.getHost() + ":" + database.getPort() + database.getPath());
        pool.setUsername(database.getUserInfo());
        locks = Fencepost.builder(store).program(program).open();
    }

    public static void main(String[] args) throws Exception {
        Map<String, FencedWorker> workers = new HashMap<>();
        ExecutorService threads = Executors.newFixedThreadPool(TASKS);
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        try {
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                String[] words = line.split(" ");
                FencedWorker worker = workers.computeIfAbsent(words[3] + " " + words[4],
                        urls -> new FencedWorker(URI.create(words[3]), words[4], Path.of(args[0])));

                long began = System.nanoTime();
                long end = began + Long.parseLong(words[2]) * 1_000_000;
                Callable<Integer> task = () -> worker.repeat(words[0], Integer.parseInt(words[1]), end);
                int count = 0;
                for (Future<Integer> done : threads.invokeAll(Collections.nCopies(TASKS, task))) {
                    count += done.get();
                }
                System.out.println(count + " " + (System.nanoTime() - began) / 1e9);
            }
        } finally {
            threads.shutdownNow();
        }
    }

    /** Returns the number of transactions. */
    private int repeat(String method, int rows, long end) throws SQLException, InterruptedException {
        int count = 0;
        for (; System.nanoTime() - end < 0; count++) {
            List<Integer> ids =
                    ThreadLocalRandom.current().ints(0, ROWS).distinct().limit(rows).sorted().boxed().toList();
            if (method.equals("fenced")) {
                List<FencedRow> named = ids.stream().map(FencedWorker::row).toList();
                locks.fenced(pool, named, Options.waitForever(), db -> increment(db, "fenced_rows", ids, ""));
            } else {
                try (Connection db = pool.getConnection()) {
                    db.setAutoCommit(false);
                    increment(db, "plain_rows", ids, " FOR UPDATE");
                    db.commit();
                }
            }
        }
        return count;
    }

    private static FencedRow row(int id) {
        return FencedRow.of("rows/" + id, "fenced_rows").key("id", id);
    }

    private static Void increment(Connection db, String table, List<Integer> ids, String locking) throws SQLException {
        try (PreparedStatement read = db.prepareStatement("SELECT n FROM " + table + " WHERE id = ?" + locking);
                PreparedStatement write = db.prepareStatement("UPDATE " + table + " SET n = ? WHERE id = ?")) {
            for (int id : ids) {
                read.setInt(1, id);
                ResultSet row = read.executeQuery();
                row.next();
                write.setInt(1, row.getInt(1) + 1);
                write.setInt(2, id);
                write.executeUpdate();
            }
        }
        return null;
    }
}
