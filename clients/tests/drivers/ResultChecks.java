import com.google.gson.Gson;
import fencepost.Fencepost;
import fencepost.FencepostException;
import fencepost.InvalidRequestException;
import fencepost.Options;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.sql.Timestamp;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Date;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.stream.Stream;

/** Checks that {@code once} returns what its work returned, or else stores nothing. */
final class ResultChecks {
    private static final Options NOW = Options.tryOnce();

    record Invoice(BigDecimal rate, BigInteger id, Date at, Outcome outcome) {}

    static class Outcome {}

    static final class Declined extends Outcome {}

    private ResultChecks() {}

    @SuppressWarnings("serial")
    public static void main(String[] args) throws InterruptedException {
        Fencepost locks = Fencepost.open("memory:results");
        BigDecimal rate = new BigDecimal("1.234567890123456789");
        BigInteger id = new BigInteger("123456789012345678901");
        Map<String, Object> numbers =
                Map.of("id", 1234567890123456789L, "rate", rate, "price", new BigDecimal("12.50"), "share", 0.5);
        expectSame(locks, Invoice.class, new Invoice(rate, id, new Date(1_700_000_000_123L), null));
        expectSame(locks, Map.class, numbers);
        expectSame(locks, Map.class, Collections.singletonMap("coupon", null));
        expectSame(Fencepost.builder("memory:results").gson(new Gson()).open(), Map.class, numbers);

        expectNotKept(locks, Outcome.class, new Declined());
        expectNotKept(locks, Invoice.class, new Invoice(rate, id, null, new Declined()));
        expectNotKept(locks, Timestamp.class, Timestamp.from(Instant.ofEpochSecond(1, 1000)));
        expectNotKept(locks, Map.class, Map.of("items", List.of(new ArrayList<>(List.of(1)) {})));
        expectNotKept(locks, String.class, "\ud800");
        Check.fails(InvalidRequestException.class, () -> locks.once("a", Stream.class, NOW, lease -> Stream.of(1)));
        Check.fails(InvalidRequestException.class, () -> locks.once("a", int.class, NOW.payload(Double.NaN), any -> 1));
    }

    private static <T> void expectSame(Fencepost locks, Class<T> type, T value) throws InterruptedException {
        String key = UUID.randomUUID().toString();
        Check.equal(locks.once(key, type, NOW, lease -> value), value);
        Check.equal(locks.once(key, type, NOW, lease -> null), value);
    }

    private static <T> void expectNotKept(Fencepost locks, Class<T> type, T value) throws InterruptedException {
        String key = UUID.randomUUID().toString();
        Check.that(locks.once(key, type, NOW, lease -> value) == value, "the worker gets its own " + value);
        Check.equal(Check.fails(FencepostException.class, () -> locks.once(key, type, NOW, lease -> null)).code(),
                "not-kept");
    }
}
