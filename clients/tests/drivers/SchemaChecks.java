import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import fencepost.AccessDeniedException;
import fencepost.Fencepost;
import fencepost.FencepostSchema;
import fencepost.InvalidRequestException;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import org.junit.jupiter.api.Test;

/** Changes the schema of the database in {@code DATABASE_URL}. ../src/database.test.ts checks the result. */
final class SchemaChecks {
    @Test
    void changes() {
        String url = "jdbc:" + Shop.URL;
        Path program = Path.of(System.getenv("PROGRAM"));
        FencepostSchema.of("redis://127.0.0.1:1").program(program).migrate();
        FencepostSchema.of("memory:tests").program(program).migrate();
        assertThrows(InvalidRequestException.class, () -> FencepostSchema.of((String) null));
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

    /** No other connection could see the table. */
    @Test
    void inMigration() throws Exception {
        String create = "CREATE TABLE orders (id bigint PRIMARY KEY, total int); INSERT INTO orders VALUES (1, 0)";
        try (Connection migration = Shop.begin(Shop.URL)) {
            FencepostSchema schema = FencepostSchema.of(migration);
            Shop.ask(migration, create);
            schema.fenceTable("orders", "orders/{id}");
            migration.rollback();
            assertNull(Shop.send("SELECT relname FROM pg_class WHERE relname = 'orders'"));

            assertThrows(InvalidRequestException.class, schema::migrate);
            Exception unknown = assertThrows(InvalidRequestException.class, () -> schema.fenceTable("orders"));
            assertTrue(unknown.getMessage().contains("no table"), unknown.getMessage());
            migration.rollback();

            Shop.ask(migration, create);
            schema.fenceTable("orders", "orders/{id}");
            migration.commit();
            assertEquals("FP010", assertThrows(SQLException.class, () -> Shop.addOne(migration, 1)).getSQLState());
            migration.rollback();
            try (Fencepost locks = Processes.openClient()) {
                locks.fenced(Shop.pool(Shop.URL, 1), List.of(Shop.order(1)), Shop.WAIT, db -> Shop.addOne(db, 1));
            }

            Shop.ask(migration, "CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'; "
                    + "CREATE TRIGGER touch BEFORE UPDATE ON orders FOR EACH ROW EXECUTE FUNCTION touch()");
            schema.fenceTable("orders");
            schema.unfenceTable("orders");
            Shop.addOne(migration, 1);
            migration.commit();
        }
        assertEquals(2, Shop.total(1));
    }
}
