import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import fencepost.Fencepost;
import fencepost.Job;
import fencepost.Lease;
import fencepost.LeaseLostException;
import fencepost.Options;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import org.junit.jupiter.api.Test;

/** What becomes of work that outlasts its lease or its caller's thread, on a store in memory. */
final class LateWorkChecks {
    private static final Options NOW = Options.tryOnce();
    private static final Duration STALL = Duration.ofMinutes(1);
    private static final InheritableThreadLocal<String> TENANT = new InheritableThreadLocal<>();

    private final Fencepost locks = Fencepost.open("memory:late");

    @Test
    void stalls() throws Exception {
        List<String> own = List.of("first");
        assertTrue(own == locks.once("a", Object.class, NOW.payload("12 EUR"), lease -> {
            locks.testing().advance(STALL);
            Thread.sleep(1); // an interrupt would end the work here
            return own;
        }), "the worker gets its own object");
        assertEquals(own, locks.once("a", Object.class, NOW.payload("12 EUR"), lease -> "again"));

        assertEquals("rival", locks.once("b", String.class, NOW, lease -> {
            locks.testing().advance(STALL);
            Threads.onAnotherThread(() -> locks.once("b", String.class, NOW, rival -> "rival")).get();
            return "late";
        }));
        assertEquals("rival", retry("b"));
    }

    @Test
    void earlyReturns() throws Exception {
        assertThrows(LeaseLostException.class, () -> locks.once("a", String.class, NOW, lease -> {
            locks.testing().endLease("once/a");
            assertTrue(Thread.interrupted(), "a broken lease interrupts the work");
            return "half";
        }));
        assertThrows(LeaseLostException.class, () -> locks.once("b", String.class, NOW, lease -> {
            locks.testing().advance(STALL);
            assertThrows(LeaseLostException.class, lease::check);
            return "half";
        }));
        assertThrows(LeaseLostException.class, () -> locks.once("c", String.class, NOW.onLoss(loss -> {}), lease -> {
            locks.testing().advance(STALL);
            return "half";
        }));
        assertThrows(InterruptedException.class, () -> locks.once("d", String.class, NOW, this::returnInterrupted));
        for (String key : List.of("a", "b", "c", "d")) {
            assertEquals("again", retry(key));
        }

        locks.once("e", String.class, NOW.succeedAfterStop(), this::returnInterrupted);
        assertTrue(Thread.interrupted(), "the caller keeps its interrupt");
        assertEquals("returned", retry("e"));
    }

    @Test
    void tenants() throws Exception {
        for (int number = 0; number < 20; number++) {
            String tenant = "tenant " + number;
            Threads.onAnotherThread(() -> {
                TENANT.set(tenant);
                CompletableFuture<String> work = new CompletableFuture<>();
                CompletableFuture<String> seen = locks.withLock("a", NOW, lease -> work).thenApply(any -> TENANT.get());
                CompletableFuture<String> copy = new CompletableFuture<>();
                seen.thenAccept(copy::complete); // a thread that waits for `seen` itself could run that stage
                work.complete("");
                assertEquals(tenant, copy.get());

                CompletableFuture<String> inCallback = new CompletableFuture<>();
                locks.lock("b", NOW.onLoss(loss -> inCallback.complete(TENANT.get())));
                locks.testing().endLease("b");
                assertNull(inCallback.get());
            }).get();
        }
    }

    /** The test expects a warning for each name that begins with "twice". */
    @Test
    void secondJobs() {
        locks.schedule("replaced", "@daily", run -> {}).close();
        try (Job a = locks.schedule("replaced", "@daily", run -> {});
                Job b = locks.schedule("twice-scheduled", "@daily", run -> {});
                Job c = locks.schedule("twice-scheduled", "@daily", run -> {});
                Job d = locks.lead("twice-led", "", Options.waitForever(), term -> new CountDownLatch(1).await());
                Job e = locks.lead("twice-led", "", Options.waitForever(), term -> new CountDownLatch(1).await());
                Fencepost other = Fencepost.open("memory:late")) {
            other.schedule("replaced", "@daily", run -> {});
        }
    }

    private String returnInterrupted(Lease lease) {
        Thread.currentThread().interrupt();
        return "returned";
    }

    private String retry(String key) throws InterruptedException {
        return locks.once(key, String.class, NOW, lease -> "again");
    }
}
