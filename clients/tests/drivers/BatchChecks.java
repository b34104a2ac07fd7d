import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import fencepost.BusyException;
import fencepost.Fencepost;
import fencepost.Lease;
import fencepost.LeaseLostException;
import fencepost.Options;
import fencepost.Several;
import java.lang.management.ManagementFactory;
import java.lang.management.ThreadMXBean;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;

/** How the Java client renews and takes many locks. */
final class BatchChecks {
    private static final Options FOREVER = Options.waitForever();
    private static final Options SHORT_TTL = FOREVER.ttl(Duration.ofSeconds(6));

    private final Fencepost locks = Processes.openClient();

    /** The test drops all replies once the lock "stall" is taken. */
    @Test
    void stall() throws Exception {
        CountDownLatch losses = new CountDownLatch(300);
        lockEach(names("a", 300), SHORT_TTL.onLoss(loss -> losses.countDown()));
        ThreadMXBean threads = ManagementFactory.getThreadMXBean();
        int before = threads.getThreadCount();
        threads.resetPeakThreadCount();

        locks.lock("stall", FOREVER);
        losses.await();
        int added = threads.getPeakThreadCount() - before;
        assertTrue(added <= 12, "the stall has needed " + added + " more threads");
    }

    /** The test counts the requests. */
    @Test
    void thousandLocks() throws Exception {
        try (Several all = locks.several(names("a", 1000), FOREVER.ttl(Duration.ofMinutes(10)))) {
            assertTrue(all.fence("a-999") > 0, "the last lock has no fence");
        }
    }

    /** Readers take their locks one by one, so each has a release of its own. */
    @Test
    void stalledReleases() throws Exception {
        ProcessHandle service = ProcessHandle.current().children().findFirst().orElseThrow();
        Several all = locks.several(names("a", 1000), FOREVER.shared().ttl(Duration.ofMinutes(10)));
        ThreadMXBean threads = ManagementFactory.getThreadMXBean();
        int before = threads.getThreadCount();
        threads.resetPeakThreadCount();

        Processes.signal("STOP", service);
        long began = System.nanoTime();
        try {
            all.close();
        } finally {
            Processes.signal("CONT", service);
        }
        Duration took = Duration.ofNanos(System.nanoTime() - began);
        int added = threads.getPeakThreadCount() - before;
        assertTrue(added <= 40, "the releases have needed " + added + " more threads");
        assertTrue(took.toSeconds() < 15, "close has waited for each release in turn: " + took);
        Threads.eventually(() -> Processes.cli("--json ls").strip().equals("[]"));
    }

    /** The test delays each reply, so the releases together take longer than one of them may, and than the TTL. */
    @Test
    void slowReleases() throws Exception {
        locks.several(names("a", 100), FOREVER.shared().ttl(Duration.ofSeconds(8))).close();
        Runtime.getRuntime().halt(0); // closing the client would finish the releases
    }

    /** It needs virtual threads. The service is shared, so each request that is open has a connection. */
    @Test
    void burst() throws Exception {
        Lease held = locks.lock("held", SHORT_TTL.checkManually());
        ExecutorService threads =
                (ExecutorService) Executors.class.getMethod("newVirtualThreadPerTaskExecutor").invoke(null);
        List<Future<String>> calls = names("a", 8000).stream()
                .map(name -> threads.submit(() -> locks.withLock(name, FOREVER, Lease::name)))
                .toList();
        for (Future<String> call : calls) {
            call.get();
        }
        held.check();
        held.close();
    }

    /** The test drops the reply to the first renewal, for which the client waits 10 s. */
    @Test
    void hangingBatch() throws Exception {
        List<Lease> hung = lockEach(names("hung", 100), FOREVER.ttl(Duration.ofSeconds(36)));
        Threads.eventually(() -> Thread.getAllStackTraces().values().stream()
                .anyMatch(stack -> List.of(stack).toString().contains("RenewalBatch.send")));
        try (Lease healthy = locks.lock("healthy", SHORT_TTL)) {
            Thread.sleep(7000);
        }
        hung.forEach(Lease::close);
    }

    /** Together they are beyond the service's limit of names, and the long ones beyond the client's limit of bytes. */
    @Test
    void largeBatches() throws Exception {
        Options options = FOREVER.ttl(Duration.ofSeconds(12));
        CompletableFuture<LeaseLostException> loss = new CompletableFuture<>();
        try (Several first = locks.several(names("a".repeat(500), 1000), options);
                Several second = locks.several(names("b", 995), options)) {
            List<Lease> singles = lockEach(names("c", 10), options);
            locks.lock("broken", options.onLoss(loss::complete));
            Processes.cli("break broken");
            assertFalse(loss.get().getMessage().contains("in time"), "the renewal has not reported the loss");
            Thread.sleep(9000);
            singles.forEach(Lease::close);
        }
        assertEquals("[]", Processes.cli("--json ls").strip());
    }

    @Test
    void blockingCallbacks() throws Exception {
        CountDownLatch called = new CountDownLatch(50);
        lockEach(names("a", 50), FOREVER.maxHold(Duration.ofSeconds(3)).onLoss(loss -> {
            called.countDown();
            new CompletableFuture<>().join();
        }));
        Threads.eventually(() -> called.getCount() == 0);
    }

    @Test
    void several() throws Exception {
        List<String> names = List.of("a", "b", "c");
        try (Lease blocker = locks.lock("b", FOREVER)) {
            assertEquals("b", assertThrows(BusyException.class, () -> locks.several(names, Options.tryOnce())).lock());
        }
        Options reading = Options.tryOnce().shared();
        try (Several first = locks.several(names, reading); Several second = locks.several(names, reading)) {
            assertThrows(BusyException.class, () -> locks.lock("c", Options.tryOnce()));
        }
        locks.several(names, Options.tryOnce()).close();
    }

    private List<Lease> lockEach(List<String> names, Options options) throws InterruptedException {
        List<Lease> leases = new ArrayList<>();
        for (String name : names) {
            leases.add(locks.lock(name, options));
        }
        return leases;
    }

    private static List<String> names(String prefix, int count) {
        return IntStream.range(0, count).mapToObj(number -> prefix + "-" + number).toList();
    }
}
