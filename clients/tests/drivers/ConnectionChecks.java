import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import fencepost.Fencepost;
import fencepost.Lease;
import fencepost.Options;
import fencepost.UnavailableException;
import java.io.File;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;

/** The connection to a private service. */
final class ConnectionChecks {
    private static final Options FOREVER = Options.waitForever();

    private final Fencepost locks = Processes.openClient();

    /** The test's program answers with the name, once it has three requests, and then cuts a reply short. */
    @Test
    void oddReplies() throws Exception {
        for (int round = 0; round < 2; round++) {
            List<Future<?>> calls = new ArrayList<>();
            for (String name : List.of("größe" + round, "이름" + round, "a" + round)) {
                calls.add(Threads.onAnotherThread(() -> assertEquals(name, locks.leader(name).orElseThrow().value())));
            }
            for (Future<?> call : calls) {
                call.get();
            }
        }
        assertEquals("unreachable", assertThrows(UnavailableException.class, () -> locks.leader("cut")).code());
    }

    /** One caller reads for all, so a turn that is not passed on would leave the others waiting for their timeout. */
    @Test
    void crowd() throws Exception {
        List<Future<?>> callers = new ArrayList<>();
        for (int caller = 0; caller < 16; caller++) {
            String name = "caller-" + caller;
            String result = name.repeat(caller % 4 == 0 ? 25_000 : 1); // some fill the socket
            callers.add(Threads.onAnotherThread(() -> {
                for (int turn = 0; turn < 10; turn++) {
                    long began = System.nanoTime();
                    locks.once(name + "/" + turn, String.class, FOREVER, lease -> result);
                    String stored = locks.once(name + "/" + turn, String.class, FOREVER, lease -> "again");
                    assertTrue(stored.equals(result), "it has got another result");
                    assertTrue(Duration.ofNanos(System.nanoTime() - began).toSeconds() < 10, "nobody has read a reply");
                }
            }));
        }
        for (Future<?> caller : callers) {
            caller.get();
        }
    }

    /** Each round ends in silence, so no later request or reply rescues a caller that is stuck. */
    @Test
    void collectedRequests() throws Exception {
        CyclicBarrier nextRound = new CyclicBarrier(8);
        Shop.together(8, caller -> {
            for (int round = 0; round < 500; round++) {
                nextRound.await(9, TimeUnit.SECONDS); // a stuck request takes 10 s
                for (int request = 0; request <= caller % 2; request++) {
                    assertEquals(List.of(), locks.holders("a"));
                }
            }
        });
    }

    /** The test's program reads so slowly that these requests take several TTLs, and it answers none of them. */
    @Test
    void backlog() throws Exception {
        Lease lease = locks.lock("a", FOREVER.ttl(Duration.ofSeconds(9)).checkManually());
        Options large = FOREVER.payload("x".repeat(100_000));
        for (int caller = 0; caller < 200; caller++) {
            Threads.onAnotherThread(() -> locks.once("key", String.class, large, key -> ""));
        }
        Thread.sleep(10_000);
        lease.check();
    }

    /** The test allows one carrier. */
    @Test
    void busyCarrier() throws Exception {
        try (Lease lease = locks.lock("a", FOREVER.ttl(Duration.ofSeconds(6)))) {
            Threads.onAnotherThread(() -> locks.lock("a", FOREVER));
            Processes.awaitWaiter("a");
            Threads.onAnotherThread(() -> {
                while (true) {
                    Thread.onSpinWait();
                }
            });
            Thread.sleep(7000);
        }
    }

    @Test
    void removedSocket() throws Exception {
        for (String name : List.of("before the first request", "after it")) {
            for (File directory : new File(System.getenv("TMPDIR")).listFiles()) {
                List.of(directory.listFiles()).forEach(File::delete);
                assertTrue(directory.delete(), "the socket is still there");
            }
            locks.lock(name, Options.tryOnce());
        }
    }
}
