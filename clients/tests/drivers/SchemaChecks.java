import fencepost.AccessDeniedException;
import fencepost.FencepostSchema;
import fencepost.InvalidRequestException;
import java.nio.file.Path;

/** Changes the schema of the database in the first argument. ../src/database.test.ts checks the result. */
final class SchemaChecks {
    public static void main(String[] args) {
        Path program = Path.of(args[1]);
        FencepostSchema.of("redis://127.0.0.1:1").program(program).migrate();
        FencepostSchema.of("memory:tests").program(program).migrate();
        Check.fails(InvalidRequestException.class, () -> FencepostSchema.of(null));
        Check.fails(InvalidRequestException.class,
                FencepostSchema.of("postgre://127.0.0.1:1").program(program)::migrate);

        FencepostSchema guest =
                FencepostSchema.of(args[0].replace("user=tests", "user=guest&password=secret")).program(program);
        String denials = Check.fails(AccessDeniedException.class, guest::migrate).getMessage()
                + Check.fails(AccessDeniedException.class, () -> guest.fenceTable("orders", "orders/{id}"));
        Check.that(!denials.contains("secret"), denials);

        FencepostSchema owner = FencepostSchema.of(args[0]).program(program);
        owner.migrate();
        owner.unfenceTable("orders");
        owner.column("token").fenceTable("items", "items/{id}");
    }
}
