import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import fencepost.AccessDeniedException;
import fencepost.FencepostSchema;
import fencepost.InvalidRequestException;
import java.nio.file.Path;
import org.junit.jupiter.api.Test;

/** Changes the schema of the database in {@code DATABASE_URL}. ../src/database.test.ts checks the result. */
final class SchemaChecks {
    @Test
    void changes() {
        String url = "jdbc:" + Shop.URL;
        Path program = Path.of(System.getenv("PROGRAM"));
        FencepostSchema.of("redis://127.0.0.1:1").program(program).migrate();
        FencepostSchema.of("memory:tests").program(program).migrate();
        assertThrows(InvalidRequestException.class, () -> FencepostSchema.of(null));
        assertThrows(InvalidRequestException.class,
                FencepostSchema.of("postgre://127.0.0.1:1").program(program)::migrate);

        FencepostSchema guest =
                FencepostSchema.of(url.replace("user=tests", "user=guest&password=secret")).program(program);
        String denials = assertThrows(AccessDeniedException.class, guest::migrate).getMessage()
                + assertThrows(AccessDeniedException.class, () -> guest.fenceTable("orders", "orders/{id}"));
        assertFalse(denials.contains("secret"), denials);

        FencepostSchema owner = FencepostSchema.of(url).program(program);
        owner.migrate();
        owner.unfenceTable("orders");
        owner.column("token").fenceTable("items", "items/{id}");
    }
}
