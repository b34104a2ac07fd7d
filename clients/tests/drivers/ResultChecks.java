import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.gson.Gson;
import com.google.gson.GsonBuilder;
import com.google.gson.JsonDeserializer;
import com.google.gson.JsonPrimitive;
import com.google.gson.JsonSerializer;
import fencepost.Fencepost;
import fencepost.FencepostException;
import fencepost.InvalidRequestException;
import fencepost.Options;
import fencepost.ResultType;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.nio.charset.StandardCharsets;
import java.sql.Timestamp;
import java.time.DayOfWeek;
import java.time.Instant;
import java.time.LocalDate;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.Date;
import java.util.EnumSet;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Flow;
import java.util.concurrent.SubmissionPublisher;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;

/** Checks that {@code once} returns what its work returned or refuses the call, and that payloads are stable. */
final class ResultChecks {
    private static final Options NOW = Options.tryOnce();

    private final Fencepost locks = Processes.openClient();

    record Invoice(BigDecimal rate, BigInteger id, Date at, Outcome outcome) {}

    static class Outcome {}

    static final class Declined extends Outcome {}

    record Ticket(int seat, Instant sold, LocalDate day) {}

    record Paid(String receipt) implements Payment {}

    record Refused(String receipt) implements Failure {}

    enum Pending implements Payment { REVIEW }

    record Ok<V>(V value) implements Result<V> {}

    interface Open {}

    record Parcel(List<Open> contents) {}

    record Booking(Collection<?> seats) {}

    record Tree(DayOfWeek day, UUID id, Number size, Set<String> tags, List<Tree> children) {}

    record Slot(DayOfWeek day) {}

    @SuppressWarnings("serial")
    @Test
    void plainResults() throws InterruptedException {
        BigDecimal rate = new BigDecimal("1.234567890123456789");
        BigInteger id = new BigInteger("123456789012345678901");
        Map<String, Object> numbers =
                Map.of("id", 1234567890123456789L, "rate", rate, "price", new BigDecimal("12.50"), "share", 0.5);
        expectSame(locks, Invoice.class, new Invoice(rate, id, new Date(1_700_000_000_123L), null));
        expectSame(locks, Map.class, numbers);
        expectSame(locks, Map.class, Collections.singletonMap("coupon", null));
        expectSame(locks, int.class, 7);
        expectSame(locks, Void.class, null);
        Tree leaf = new Tree(DayOfWeek.MONDAY, UUID.randomUUID(), null, Set.of("a", "b"), List.of());
        expectSame(locks, Tree.class, new Tree(null, null, null, Set.of(), List.of(leaf)));
        expectSame(Fencepost.builder("memory:results").gson(new Gson()).open(), Map.class, numbers);

        expectNotKept(Outcome.class, new Declined());
        expectNotKept(Invoice.class, new Invoice(rate, id, null, new Declined()));
        expectNotKept(Timestamp.class, Timestamp.from(Instant.ofEpochSecond(1, 1000)));
        expectNotKept(Map.class, Map.of("items", List.of(new ArrayList<>(List.of(1)) {})));
        expectNotKept(String.class, "\ud800");
        assertThrows(InvalidRequestException.class,
                () -> locks.once("a", int.class, NOW.payload(Double.NaN), any -> 1));

        locks.once("text", String.class, NOW, lease -> "no invoice");
        Threads.Step asInvoice = () -> locks.once("text", Invoice.class, NOW, lease -> null);
        assertEquals(410, assertThrows(FencepostException.class, asInvoice::run).httpStatus().orElse(0));
    }

    @Test
    void typedResults() throws InterruptedException {
        List<Payment> payments = List.of(new Paid("7"), new Refused("7"), Pending.REVIEW);
        for (Payment payment : payments) {
            expectSame(locks, Payment.class, payment);
        }
        Ticket ticket = new Ticket(7, Instant.ofEpochSecond(1, 1), LocalDate.EPOCH);
        expectSame(locks, new ResultType<List<Ticket>>() {}, List.of(ticket));
        expectSame(locks, new ResultType<Map<String, List<Payment>>>() {}, Map.of("all", payments));
        expectSame(locks, new ResultType<Result<Ticket>>() {}, new Ok<>(ticket));
    }

    /** The program's own adapters come before ours. */
    @Test
    void ownAdapters() throws InterruptedException {
        Gson gson = new GsonBuilder()
                .registerTypeAdapter(Instant.class, (JsonSerializer<Instant>) (time, type, context) ->
                        new JsonPrimitive(time.getEpochSecond()))
                .registerTypeAdapter(Instant.class, (JsonDeserializer<Instant>) (json, type, context) ->
                        Instant.ofEpochSecond(json.getAsLong()))
                .registerTypeAdapter(Payment.class, (JsonDeserializer<Payment>) (json, type, context) ->
                        context.deserialize(json, Paid.class))
                .create();
        Fencepost own = Fencepost.builder("memory:results").gson(gson).open();
        expectSame(own, Payment.class, new Paid("7"));
        own.once("time", Instant.class, NOW.payload(Instant.EPOCH), lease -> Instant.ofEpochSecond(7));
        assertEquals(7L, own.once("time", long.class, NOW.payload(0), lease -> 0L));
        own.once("paid", Payment.class, NOW, lease -> new Paid("7"));
        assertEquals(Map.of("receipt", "7"), own.once("paid", Object.class, NOW, lease -> null));
    }

    @Test
    void refusedTypes() {
        for (Class<?> type : List.of(List.class, Result.class, Open.class, Parcel.class, Thread.class, Stream.class,
                CompletableFuture.class, Flow.Publisher.class)) {
            expectRefused(locks, type);
        }
        assertThrows(InvalidRequestException.class, this::askForTypeVariable);
    }

    @Test
    void workThatHasNotRun() throws Exception {
        assertThrows(InvalidRequestException.class, () -> locks.withLock("a", NOW, any -> new SubmissionPublisher<>()));
        assertThrows(InvalidRequestException.class,
                () -> locks.once("a", Object.class, NOW, lease -> new SubmissionPublisher<>()));
        for (Object lazy : List.of(Stream.of(1).map(String::valueOf), (Callable<String>) () -> "paid")) {
            assertThrows(InvalidRequestException.class, () -> locks.once("a", Object.class, NOW, lease -> lazy));
        }
        assertEquals("ran", locks.withLock("a", NOW, lease -> locks.once("a", String.class, NOW, key -> "ran")));

        CompletableFuture<String> failing = new CompletableFuture<>();
        locks.once("b", Object.class, NOW, lease -> failing);
        assertEquals("busy", codeOf("b", NOW));
        failing.completeExceptionally(new IllegalStateException());
        CompletableFuture<String> succeeding = new CompletableFuture<>();
        assertTrue(locks.once("b", Object.class, Options.waitForever(), lease -> succeeding) == succeeding, "not run");
        succeeding.complete("paid");
        assertEquals("not-kept", codeOf("b", Options.waitForever()));
    }

    @Test
    void numberOfAnotherType() throws InterruptedException {
        locks.once("wide", Long.class, NOW, lease -> (1L << 32) + 1);
        locks.once("fraction", Double.class, NOW, lease -> 12.99);
        assertThrows(FencepostException.class, () -> locks.once("wide", Integer.class, NOW, lease -> 0));
        assertThrows(FencepostException.class, () -> locks.once("fraction", Long.class, NOW, lease -> 0L));
    }

    /** The order of these sets differs between JVMs, so only a sorted list can show that they are stable. */
    @Test
    void stablePayloads() throws InterruptedException {
        List<String> seats = List.of("abcdefghijklmnop".split(""));
        List<DayOfWeek> days = List.of(DayOfWeek.values());
        expectMatch(new Booking(Set.copyOf(seats)), new Booking(seats));
        expectMatch(Collections.unmodifiableSet(Set.copyOf(seats)), seats);
        expectMatch(Map.of("days", new HashSet<>(days)), Map.of("days", days));
        List<Slot> slots = days.stream().sorted((a, b) -> a.name().compareTo(b.name())).map(Slot::new).toList();
        expectMatch(new HashSet<>(slots), slots);

        String text = "é".repeat(50_000);
        expectMatch(text, text.getBytes(StandardCharsets.UTF_8));
        expectMatch(text.getBytes(StandardCharsets.UTF_8), text);
        expectMatch("12 EUR", "12 EUR".getBytes(StandardCharsets.UTF_8));
        expectMatch("12 EUR".getBytes(StandardCharsets.UTF_8), "12 EUR");
        byte[] image = new byte[1 << 20];
        Arrays.fill(image, (byte) -1);
        String key = expectMatch(image, image.clone());
        image[7] = 0;
        assertEquals("other-payload", codeOf(key, NOW.payload(image)));
    }

    /** 0.2.0 sent what a plain Gson writes. */
    @Test
    void payloadsOfOlderHosts() throws InterruptedException {
        List<String> seats = List.of("b9", "a10", "zz", "B", "c3", "q", "aa");
        Set<DayOfWeek> days = EnumSet.allOf(DayOfWeek.class);
        for (Object payload : List.of(new HashSet<>(seats), new Booking(new LinkedHashSet<>(seats)), days,
                Collections.unmodifiableSet(days), new TreeSet<>(seats).descendingSet(),
                Collections.unmodifiableSet(new HashSet<>(seats)), Set.of("one"), new HashSet<>(List.of(2, 10, 33)),
                new HashSet<>(seats.stream().map(Paid::new).toList()), new byte[] {'a', 'b'}, new byte[] {-1},
                Map.of("file", new byte[] {'a'}), new byte[100_000])) {
            Object old = new Gson().toJsonTree(payload);
            expectMatch(old, payload);
            expectMatch(payload, old);
        }
    }

    static <T> void expectSame(Fencepost locks, Class<T> type, T value) throws InterruptedException {
        String key = UUID.randomUUID().toString();
        assertTrue(locks.once(key, type, NOW, lease -> value) == value, "the worker gets its own " + value);
        assertEquals(value, locks.once(key, type, NOW, lease -> null));
    }

    static <T> void expectSame(Fencepost locks, ResultType<T> type, T value) throws InterruptedException {
        String key = UUID.randomUUID().toString();
        assertTrue(locks.once(key, type, NOW, lease -> value) == value, "the worker gets its own " + value);
        assertEquals(value, locks.once(key, type, NOW, lease -> null));
    }

    static void expectRefused(Fencepost locks, Class<?> type) {
        assertThrows(InvalidRequestException.class, () -> locks.once("refused", type, NOW, lease -> {
            throw new AssertionError("the work has run for " + type);
        }));
    }

    private <T> void askForTypeVariable() throws InterruptedException {
        locks.once("refused", new ResultType<List<T>>() {}, NOW, lease -> null);
    }

    private <T> void expectNotKept(Class<T> type, T value) throws InterruptedException {
        String key = UUID.randomUUID().toString();
        assertTrue(locks.once(key, type, NOW, lease -> value) == value, "the worker gets its own " + value);
        assertEquals("not-kept", codeOf(key, NOW));
    }

    /** Returns the key. */
    private String expectMatch(Object first, Object retry) throws InterruptedException {
        String key = UUID.randomUUID().toString();
        locks.once(key, String.class, NOW.payload(first), lease -> "first");
        assertEquals("first", locks.once(key, String.class, NOW.payload(retry), lease -> "retry"));
        return key;
    }

    private String codeOf(String key, Options options) {
        return assertThrows(FencepostException.class, () -> locks.once(key, Object.class, options, any -> 0)).code();
    }
}
