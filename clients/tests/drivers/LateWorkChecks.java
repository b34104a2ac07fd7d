import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import fencepost.Fencepost;
import fencepost.FencepostException;
import fencepost.Job;
import fencepost.LeaseLostException;
import fencepost.Options;
import java.time.Duration;
import java.time.ZoneOffset;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BiConsumer;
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
        assertThrows(LeaseLostException.class, () -> locks.withLock("outer", NOW, outer -> {
            return locks.once("d", String.class, NOW, lease -> {
                locks.testing().endLease("outer");
                return "half";
            });
        }));

        CompletableFuture<Void> hasBegun = new CompletableFuture<>();
        CompletableFuture<Void> hasEnded = new CompletableFuture<>();
        try (Job job = locks.lead("leader", "", NOW, term -> {
            try {
                locks.once("e", String.class, NOW, lease -> workUntilInterrupt(hasBegun));
            } finally {
                hasEnded.complete(null);
            }
        })) {
            hasBegun.get();
        }
        hasEnded.get();
        for (String key : List.of("a", "b", "c", "d", "e")) {
            assertEquals("again", retry(key), key);
        }
    }

    /** The test expects a warning for the keys "cancelled", "shut-down" and "late". */
    @Test
    void callersInterrupts() throws Exception {
        assertEquals("receipt true", interruptCall("cancelled", NOW, (pool, call) -> call.cancel(true)));
        assertEquals("receipt true", interruptCall("shut-down", NOW, (pool, call) -> pool.shutdownNow()));
        assertEquals("receipt", locks.once("late", String.class, NOW, lease -> {
            locks.testing().advance(STALL);
            Thread.currentThread().interrupt();
            return "receipt";
        }));
        assertTrue(Thread.interrupted(), "the caller keeps its interrupt");
        for (String key : List.of("cancelled", "shut-down", "late")) {
            assertEquals(410, assertThrows(FencepostException.class, () -> retry(key)).httpStatus().orElse(0));
        }

        assertEquals("receipt true", interruptCall("kept", NOW.succeedAfterStop(), (pool, call) -> call.cancel(true)));
        assertEquals("receipt", retry("kept"));
    }

    /** The test expects no warning. */
    @Test
    void interruptedRuns() {
        List<Integer> attempts = new CopyOnWriteArrayList<>();
        Options options = Options.waitForever().attempts(2).timeZone(ZoneOffset.UTC);
        try (Job job = locks.schedule("a", "@daily", options, run -> {
            attempts.add(run.attempt());
            Thread.currentThread().interrupt();
        })) {
            locks.testing().advance(Duration.ofDays(1));
            locks.testing().advance(Duration.ofDays(1));
        }
        assertEquals(List.of(1, 1), attempts);
    }

    /** The interrupt comes from a timer of the task, after that has failed. */
    @Test
    void interruptedPause() throws Exception {
        BlockingQueue<Thread> terms = new LinkedBlockingQueue<>();
        try (Job job = locks.lead("a", "", Options.waitForever(), term -> {
            terms.add(Thread.currentThread());
            throw new IllegalStateException("the task has failed");
        })) {
            Thread thread = terms.take();
            Threads.eventually(() -> Arrays.toString(thread.getStackTrace()).contains("Rounds.pause"));
            terms.clear();
            thread.interrupt();
            Threads.eventually(() -> !terms.isEmpty() || !thread.isAlive());
            assertTrue(thread.isAlive(), "the job has ended");
        }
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

    /** Returns what the call has returned on the pool's thread, and its interrupt flag. */
    private String interruptCall(String key, Options options, BiConsumer<ExecutorService, Future<?>> interrupt)
            throws Exception {
        ExecutorService pool = Executors.newSingleThreadExecutor();
        CompletableFuture<Void> hasBegun = new CompletableFuture<>();
        CompletableFuture<String> outcome = new CompletableFuture<>();
        Future<?> call = pool.submit(() -> {
            try {
                String result = locks.once(key, String.class, options, lease -> workUntilInterrupt(hasBegun));
                outcome.complete(result + " " + Thread.currentThread().isInterrupted());
            } catch (InterruptedException | RuntimeException error) {
                outcome.complete(error.toString());
            }
        });
        hasBegun.get();
        interrupt.accept(pool, call);
        pool.shutdown();
        return outcome.get();
    }

    /** Like a read from a socket, it neither ends with an exception nor clears the flag. */
    private static String workUntilInterrupt(CompletableFuture<Void> hasBegun) {
        hasBegun.complete(null);
        while (!Thread.currentThread().isInterrupted()) {
            LockSupport.park();
        }
        return "receipt";
    }

    private String retry(String key) throws InterruptedException {
        return locks.once(key, String.class, NOW, lease -> "again");
    }
}
