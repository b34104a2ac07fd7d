package fencepost;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.IOException;
import java.nio.file.Path;
import java.util.List;
import java.util.Objects;
import java.util.regex.Pattern;

/**
 * Prepares a PostgreSQL or MySQL database: creates the tables of a store, and makes your own tables check fences.
 *
 * <pre>{@code
 * FencepostSchema.of("postgres://admin@10.0.0.5/shop").fenceTable("orders", "orders/{id}");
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

    private final String url;
    private final String program;
    private final String column;

    private FencepostSchema(String url, String program, String column) {
        this.url = url;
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
        return new FencepostSchema(chosen, "fencepost", "fence");
    }

    /** Returns a copy that runs this program instead of that in the platform's jar or on the {@code PATH}. */
    public FencepostSchema program(Path path) {
        return new FencepostSchema(url, path.toAbsolutePath().toString(), column);
    }

    /** Returns a copy whose tables keep their fences in this column instead of {@code fence}. */
    public FencepostSchema column(String name) {
        return new FencepostSchema(url, program, Objects.requireNonNull(name));
    }

    /**
     * Creates the tables that a PostgreSQL or MySQL store needs, or upgrades them. Other stores need nothing, so the
     * call then does nothing.
     *
     * @throws AccessDeniedException if the role may not create the tables
     */
    public void migrate() {
        try {
            run("migrate");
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
        run("fence-table", "--strict", "--column=" + column, "--", table);
    }

    /**
     * Like {@link #fenceTable(String)}, and the table also rejects a write under another row's lock. Prefer this form,
     * since otherwise a holder of any lock can write a row that it has not named.
     *
     * @param lock each row's lock, named by its columns, as in <code>orders/{id}</code>; the table keeps this pattern
     *     until you pass another one, or an empty string
     */
    public void fenceTable(String table, String lock) {
        String flag = lock.isEmpty() ? "--no-lock" : "--lock=" + lock;
        run("fence-table", "--strict", "--column=" + column, flag, "--", table);
    }

    /**
     * Undoes {@link #fenceTable(String)}, as you must before you drop or rename the table, or change its key. The fence
     * column stays, but the table accepts stale writes until you fence it again.
     */
    public void unfenceTable(String table) {
        run("fence-table", "--strict", "--column=" + column, "--remove", "--", table);
    }

    private void run(String... arguments) {
        ProcessBuilder builder = new ProcessBuilder(program).redirectErrorStream(true);
        for (String argument : arguments) {
            builder.command().add(ServiceProcess.checkEncoding("name of the table, column or lock", argument));
        }
        // Other users can read the arguments of a process, but not its environment.
        builder.environment().put("FENCEPOST_STORE", ServiceProcess.checkEncoding("database's URL", url));

        Process process = ServiceProcess.launch(builder, program);
        List<String> log;
        try (BufferedReader output = process.inputReader(UTF_8)) {
            log = output.lines().map(line -> line.strip().replaceFirst("^fencepost: ", "")).toList();
        } catch (IOException error) {
            log = List.of(error.toString());
        }
        int code = Uninterruptibly.call(process::waitFor);

        if (code != 0) {
            List<String> errors = log.stream().filter(line -> !line.isEmpty() && !isWarning(line)).toList();
            String reason = errors.isEmpty() ? "the program has exited with " + code : String.join("; ", errors);
            throw FencepostException.of(
                    ServiceProcess.PROBLEMS.getOrDefault(code, "store"), arguments[0] + " has failed: " + reason);
        }
        log.stream().filter(FencepostSchema::isWarning)
                .forEach(line -> Log.warn(WARNING.matcher(line).replaceFirst("")));
    }

    private static boolean isWarning(String line) {
        return WARNING.matcher(line).find();
    }
}
