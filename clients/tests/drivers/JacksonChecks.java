import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.annotation.JsonIgnore;
import com.fasterxml.jackson.annotation.JsonProperty;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.annotation.JsonDeserialize;
import fencepost.Fencepost;
import fencepost.InvalidRequestException;
import fencepost.Options;
import fencepost.ResultType;
import java.math.BigDecimal;
import java.time.DayOfWeek;
import java.util.AbstractList;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.UUID;
import org.junit.jupiter.api.Test;

/** Checks the results of {@code once} with the program's ObjectMapper. */
final class JacksonChecks {
    record Paid(@JsonProperty("sum_eur") BigDecimal sum) implements Charge {}

    record Declined(String reason) implements Charge {}

    interface Note {}

    record Text(String text, int size) implements Note {}

    record Order(UUID id, DayOfWeek day, Set<Charge> payments, @JsonDeserialize(as = Text.class) Note note) {}

    record Unreadable(int id, Map<String, List<Note>> notes) {}

    /** Like an entity with a lazy relationship. */
    static final class Customer {
        public String name = "Ann";
        @JsonIgnore public List<String> orders = new ArrayList<>();
    }

    @Test
    void results() throws Exception {
        ObjectMapper mapper = new ObjectMapper();
        Fencepost locks = Fencepost.builder("memory:results").jackson(mapper).open();
        Paid paid = new Paid(new BigDecimal("12.50"));
        Set<Charge> both = Set.of(paid, new Declined("no funds"));
        ResultChecks.expectSame(locks, Charge.class, paid);
        ResultChecks.expectSame(locks, new ResultType<List<Charge>>() {}, List.copyOf(both));
        ResultChecks.expectSame(locks, Order.class,
                new Order(UUID.randomUUID(), DayOfWeek.MONDAY, both, new Text("thanks", 1)));
        ResultChecks.expectSame(locks, JsonNode.class, mapper.readTree("{\"a\": [1, null]}"));
        ResultChecks.expectSame(locks, long.class, 7L);
        ResultChecks.expectSame(locks, Void.class, null);
        ResultChecks.expectSame(locks, String.class, null);

        Customer customer = new Customer();
        customer.orders = new AbstractList<>() {
            @Override
            public String get(int index) {
                return "order";
            }

            @Override
            public int size() {
                throw new IllegalStateException("the session is closed");
            }
        };
        locks.once("customer", Customer.class, Options.tryOnce(), lease -> customer);
        assertEquals("Ann", locks.once("customer", Customer.class, Options.tryOnce(), lease -> null).name);

        // A host without Jackson finds Jackson's text, under the same payload.
        Options options = Options.tryOnce().payload(paid);
        locks.once("key", Charge.class, options, lease -> paid);
        Object stored = Fencepost.open("memory:results").once("key", Object.class, options, lease -> null);
        assertEquals(Map.of("kind", "paid", "sum_eur", paid.sum()), stored);

        for (Class<?> type : List.of(Note.class, Unreadable.class, Payment.class, List.class)) {
            ResultChecks.expectRefused(locks, type);
        }
        assertThrows(InvalidRequestException.class, () -> Fencepost.builder("memory:results").jackson("text").open());
    }
}
