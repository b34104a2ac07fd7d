package fencepost;

import static java.nio.charset.StandardCharsets.UTF_8;

import fencepost.jdbc.Jdbc;
import java.io.BufferedReader;
import java.io.IOException;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLWarning;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.regex.Pattern;

/**
 * Prepares a PostgreSQL or MySQL database: creates the tables of a store, and makes your own tables check fences.
 *
 * <pre>{@code
 * FencepostSchema.of(migration.getConnection()).fenceTable("orders", "orders/{id}");
 * }</pre>
 *
 * <p>Each call runs the {@code fencepost} program, which it finds as {@link Fencepost#open} does. No service is
 * involved, because the owner of the tables is often another role than the application's, and a fenced table need not
 * be in the store. You can make the calls at every start, and from several hosts at the same time.
 */
public final class FencepostSchema {
    /** How the program refuses a store without tables. Only it knows all schemes and their other spellings. */
    private static final String WITHOUT_TABLES = "store does not need this subcommand";
    private static final Pattern WARNING = Pattern.compile("^(WARN (warning: )?|warning: )");
    /** To print a script, the program needs only the kind of database. */
    private static final String ANY_POSTGRES = "postgres://localhost/unused";

    private final String url;
    /** Null if the program connects by itself. */
    private final Connection connection;
    private final String program;
    private final String column;

    private FencepostSchema(String url, Connection connection, String program, String column) {
        this.url = url;
        this.connection = connection;
        this.program = program;
        this.column = column;
    }

    /** Names the database by a URL whose role owns the tables. It can also be a JDBC URL. */
    public static FencepostSchema of(String url) {
        // An unset variable must not select the default store, which may be another database.
        if (url == null || url.matches("(?s)|https?:.*|.*\\x00.*")) {
            throw new InvalidRequestException("FencepostSchema.of needs the URL of a database, such as "
                    + "postgres://admin@10.0.0.5/shop; a service never changes a schema");
        }
        String chosen = url.equals("default") ? System.getenv().getOrDefault("FENCEPOST_STORE", url) : url;
        return new FencepostSchema(chosen, null, "fencepost", "fence");
    }

    /**
     * Changes tables through this connection to PostgreSQL, and leaves any commit to you. Use it inside a migration's
     * transaction, since no other connection can see or lock the tables that this has created or written.
     */
    public static FencepostSchema of(Connection connection) {
        return new FencepostSchema(ANY_POSTGRES, Objects.requireNonNull(connection), "fencepost", "fence");
    }

    /** Returns a copy that runs this program instead of that in the platform's jar or on the {@code PATH}. */
    public FencepostSchema program(Path path) {
        return new FencepostSchema(url, connection, path.toAbsolutePath().toString(), column);
    }

    /** Returns a copy whose tables keep their fences in this column instead of {@code fence}. */
    public FencepostSchema column(String name) {
        return new FencepostSchema(url, connection, program, Objects.requireNonNull(name));
    }

    /**
     * Creates the tables that a PostgreSQL or MySQL store needs, or upgrades them. Other stores need nothing, so the
     * call then does nothing.
     *
     * @throws AccessDeniedException if the role may not create the tables
     */
    public void migrate() {
        if (connection != null) {
            throw new InvalidRequestException("migrate needs a connection of its own; pass the store's URL to of");
        }
        try {
            run(List.of("migrate"));
        } catch (FencepostException error) {
            if (!error.getMessage().contains(WITHOUT_TABLES)) {
                throw error;
            }
        }
    }

    /**
     * Makes a table strict: it gets a fence column, and from then on rejects every write with a stale fence or with
     * none. In a live system, change all its writers to fenced transactions first. Repeat the call after each migration
     * and each upgrade of Fencepost. It neither changes nor locks a table that is up to date.
     *
     * @param table {@code TABLE} or {@code SCHEMA.TABLE}
     */
    public void fenceTable(String table) {
        change(table);
    }

    /**
     * Like {@link #fenceTable(String)}, and the table also rejects a write under another row's lock. Prefer this form,
     * since otherwise a holder of any lock can write a row that it has not named.
     *
     * @param lock each row's lock, named by its columns, as in <code>orders/{id}</code>; the table keeps this pattern
     *     until you pass another one, or an empty string
     */
    public void fenceTable(String table, String lock) {
        change(table, lock.isEmpty() ? "--no-lock" : "--lock=" + lock);
    }

    /**
     * Undoes {@link #fenceTable(String)}, as you must before you drop or rename the table, or change its key. The fence
     * column stays, but the table accepts stale writes until you fence it again.
     */
    public void unfenceTable(String table) {
        change(table, "--remove");
    }

    private void change(String table, String... flags) {
        List<String> arguments = new ArrayList<>(List.of("fence-table", "--strict", "--column=" + column));
        arguments.addAll(List.of(flags));
        arguments.addAll(connection == null ? List.of("--", table) : List.of("--print", "--", table));
        String script = run(arguments);
        if (connection != null) {
            send(script);
        }
    }

    private void send(String script) {
        try (Statement statement = connection.createStatement()) {
            JdbcTransaction.requirePostgres(connection, "FencepostSchema.of(connection)", "pass the database's URL");
            statement.setEscapeProcessing(false); // the script has braces
            statement.execute(script);
            for (SQLWarning notice = statement.getWarnings(); notice != null; notice = notice.getNextWarning()) {
                if (String.valueOf(notice.getSQLState()).startsWith("01")) { // the class of warnings
                    Log.warn(describe(notice));
                }
            }
        } catch (SQLException error) {
            String code = Jdbc.has(error, "42P16") ? "invalid" : Jdbc.has(error, "42501") ? "forbidden" : "database";
            FencepostException failure = FencepostException.of(code, "fence-table has failed: " + describe(error));
            failure.addSuppressed(error);
            throw failure;
        }
    }

    private static String describe(SQLException report) {
        return Jdbc.messageOf(report) + Jdbc.fieldOf(report, "getHint").map(hint -> "; " + hint).orElse("");
    }

    /** Runs the program, and logs its warnings. Returns the script that it has printed for a connection, or "". */
    private String run(List<String> arguments) {
        ProcessBuilder builder = new ProcessBuilder(program).redirectErrorStream(connection == null);
        for (String argument : arguments) {
            builder.command().add(ServiceProcess.checkEncoding("name of the table, column or lock", argument));
        }
        // Other users can read the arguments of a process, but not its environment.
        builder.environment().put("FENCEPOST_STORE", ServiceProcess.checkEncoding("database's URL", url));

        Process process = ServiceProcess.launch(builder, program);
        String script;
        List<String> log;
        try (BufferedReader output = connection == null ? process.inputReader(UTF_8) : process.errorReader(UTF_8)) {
            script = connection == null ? "" : new String(process.getInputStream().readAllBytes(), UTF_8);
            log = output.lines().map(line -> line.strip().replaceFirst("^fencepost: ", "")).toList();
        } catch (IOException error) {
            process.destroy();
            throw new UnavailableException("unavailable", "cannot read the output of " + program + ": " + error, error);
        }
        int code = Uninterruptibly.call(process::waitFor);

        if (code != 0) {
            List<String> errors = log.stream().filter(line -> !line.isEmpty() && !isWarning(line)).toList();
            String reason = errors.isEmpty() ? "the program has exited with " + code : String.join("; ", errors);
            throw FencepostException.of(ServiceProcess.PROBLEMS.getOrDefault(code, "store"),
                    arguments.get(0) + " has failed: " + reason);
        }
        log.stream().filter(FencepostSchema::isWarning)
                .forEach(line -> Log.warn(WARNING.matcher(line).replaceFirst("")));
        return script;
    }

    private static boolean isWarning(String line) {
        return WARNING.matcher(line).find();
    }
}
