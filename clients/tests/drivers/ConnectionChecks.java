import fencepost.Fencepost;
import fencepost.Lease;
import fencepost.Options;
import fencepost.UnavailableException;
import java.io.File;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Future;

/** The connection to a private service. The argument is the name of a method. */
final class ConnectionChecks {
    private static final Options FOREVER = Options.waitForever();

    private final Fencepost locks = Fencepost.open(System.getenv("FENCEPOST_STORE"));

    public static void main(String[] args) throws ReflectiveOperationException {
        ConnectionChecks.class.getDeclaredMethod(args[0]).invoke(new ConnectionChecks());
    }

    /** The test's program answers with the name, once it has three requests, and then cuts a reply short. */
    void oddReplies() throws Exception {
        for (int round = 0; round < 2; round++) {
            List<Future<?>> calls = new ArrayList<>();
            for (String name : List.of("größe" + round, "이름" + round, "a" + round)) {
                calls.add(Check.onAnotherThread(() -> Check.equal(locks.leader(name).orElseThrow().value(), name)));
            }
            for (Future<?> call : calls) {
                call.get();
            }
        }
        Check.equal(Check.fails(UnavailableException.class, () -> locks.leader("cut")).code(), "unreachable");
    }

    /** One caller reads for all, so a turn that is not passed on would leave the others waiting for their timeout. */
    void crowd() throws Exception {
        List<Future<?>> callers = new ArrayList<>();
        for (int caller = 0; caller < 16; caller++) {
            String name = "caller-" + caller;
            String result = name.repeat(caller % 4 == 0 ? 25_000 : 1); // some fill the socket
            callers.add(Check.onAnotherThread(() -> {
                for (int turn = 0; turn < 10; turn++) {
                    long began = System.nanoTime();
                    locks.once(name + "/" + turn, String.class, FOREVER, lease -> result);
                    String stored = locks.once(name + "/" + turn, String.class, FOREVER, lease -> "again");
                    Check.that(stored.equals(result), "it has got another result");
                    Check.that(Duration.ofNanos(System.nanoTime() - began).toSeconds() < 10, "nobody has read a reply");
                }
            }));
        }
        for (Future<?> caller : callers) {
            caller.get();
        }
    }

    /** The test's program reads so slowly that these requests take several TTLs, and it answers none of them. */
    void backlog() throws Exception {
        Lease lease = locks.lock("a", FOREVER.ttl(Duration.ofSeconds(9)).checkManually());
        Options large = FOREVER.payload("x".repeat(100_000));
        for (int caller = 0; caller < 200; caller++) {
            Check.onAnotherThread(() -> locks.once("key", String.class, large, key -> ""));
        }
        Thread.sleep(10_000);
        lease.check();
    }

    /** The test allows one carrier. */
    void busyCarrier() throws Exception {
        try (Lease lease = locks.lock("a", FOREVER.ttl(Duration.ofSeconds(6)))) {
            Check.onAnotherThread(() -> locks.lock("a", FOREVER));
            Check.awaitWaiter("a");
            Check.onAnotherThread(() -> {
                while (true) {
                    Thread.onSpinWait();
                }
            });
            Thread.sleep(7000);
        }
    }

    void removedSocket() throws Exception {
        for (String name : List.of("before the first request", "after it")) {
            for (File directory : new File(System.getenv("TMPDIR")).listFiles()) {
                List.of(directory.listFiles()).forEach(File::delete);
                Check.that(directory.delete(), "the socket is still there");
            }
            locks.lock(name, Options.tryOnce());
        }
    }
}
