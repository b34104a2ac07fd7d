import fencepost.Fencepost;
import fencepost.Job;
import fencepost.Lease;
import fencepost.LeaseLostException;
import fencepost.Options;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;

/** What becomes of work that outlasts its lease or its caller's thread, on a store in memory. */
final class LateWorkChecks {
    private static final Options NOW = Options.tryOnce();
    private static final Duration STALL = Duration.ofMinutes(1);
    private static final InheritableThreadLocal<String> TENANT = new InheritableThreadLocal<>();

    private final Fencepost locks = Fencepost.open("memory:late");

    public static void main(String[] args) throws ReflectiveOperationException {
        LateWorkChecks.class.getDeclaredMethod(args[0]).invoke(new LateWorkChecks());
    }

    void stalls() throws Exception {
        List<String> own = List.of("first");
        Check.that(own == locks.once("a", Object.class, NOW.payload("12 EUR"), lease -> {
            locks.testing().advance(STALL);
            Thread.sleep(1); // an interrupt would end the work here
            return own;
        }), "the worker gets its own object");
        Check.equal(locks.once("a", Object.class, NOW.payload("12 EUR"), lease -> "again"), own);

        Check.equal(locks.once("b", String.class, NOW, lease -> {
            locks.testing().advance(STALL);
            Check.onAnotherThread(() -> locks.once("b", String.class, NOW, rival -> "rival")).get();
            return "late";
        }), "rival");
        Check.equal(retry("b"), "rival");
    }

    void earlyReturns() throws Exception {
        Check.fails(LeaseLostException.class, () -> locks.once("a", String.class, NOW, lease -> {
            locks.testing().endLease("once/a");
            Check.that(Thread.interrupted(), "a broken lease interrupts the work");
            return "half";
        }));
        Check.fails(LeaseLostException.class, () -> locks.once("b", String.class, NOW, lease -> {
            locks.testing().advance(STALL);
            Check.fails(LeaseLostException.class, lease::check);
            return "half";
        }));
        Check.fails(LeaseLostException.class, () -> locks.once("c", String.class, NOW.onLoss(loss -> {}), lease -> {
            locks.testing().advance(STALL);
            return "half";
        }));
        Check.fails(InterruptedException.class, () -> locks.once("d", String.class, NOW, this::returnInterrupted));
        for (String key : List.of("a", "b", "c", "d")) {
            Check.equal(retry(key), "again");
        }

        locks.once("e", String.class, NOW.succeedAfterStop(), this::returnInterrupted);
        Check.that(Thread.interrupted(), "the caller keeps its interrupt");
        Check.equal(retry("e"), "returned");
    }

    void tenants() throws Exception {
        for (int number = 0; number < 20; number++) {
            String tenant = "tenant " + number;
            Check.onAnotherThread(() -> {
                TENANT.set(tenant);
                CompletableFuture<String> work = new CompletableFuture<>();
                CompletableFuture<String> seen = locks.withLock("a", NOW, lease -> work).thenApply(any -> TENANT.get());
                CompletableFuture<String> copy = new CompletableFuture<>();
                seen.thenAccept(copy::complete); // a thread that waits for `seen` itself could run that stage
                work.complete("");
                Check.equal(copy.get(), tenant);

                CompletableFuture<String> inCallback = new CompletableFuture<>();
                locks.lock("b", NOW.onLoss(loss -> inCallback.complete(TENANT.get())));
                locks.testing().endLease("b");
                Check.equal(inCallback.get(), null);
            }).get();
        }
    }

    /** The test expects a warning for each name that begins with "twice". */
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
