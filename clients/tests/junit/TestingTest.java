import static java.time.Duration.ofDays;
import static java.time.Duration.ofHours;
import static java.time.Duration.ofMinutes;
import static java.time.Duration.ofSeconds;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import fencepost.BusyException;
import fencepost.Fencepost;
import fencepost.FencepostException;
import fencepost.InvalidRequestException;
import fencepost.Lease;
import fencepost.LeaseLostException;
import fencepost.Options;
import fencepost.Several;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.time.ZoneOffset;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.locks.LockSupport;
import java.util.logging.Level;
import java.util.logging.Logger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** The cases of ../src/testing.test.ts, for Java. */
@Timeout(60)
class TestingTest {
    private static final Options ONCE = Options.tryOnce();

    private final Fencepost locks = Fencepost.open("memory:own");

    @AfterEach
    void close() {
        locks.close();
    }

    @Test
    void aLeaseOutlastsShortStepsAndALongOneEndsItForEveryClientOfThatStoreOnly() throws Exception {
        try (Fencepost second = Fencepost.open("memory:own"); Fencepost elsewhere = Fencepost.open("memory:other")) {
            Lease lease = second.lock("a", ONCE.onLoss(loss -> {}));
            Lease other = elsewhere.lock("a", ONCE);
            for (int step = 0; step < 5; step++) {
                locks.testing().advance(ofSeconds(10));
            }
            lease.check();

            locks.testing().advance(ofSeconds(31));
            assertThrows(LeaseLostException.class, lease::check);
            assertEquals(List.of(), locks.holders("a"));
            other.check();
        }
    }

    @Test
    void aLossInterruptsItsHolderBeforeTheCallReturns() throws Exception {
        Lease lease = locks.lock("a", ONCE);
        locks.testing().endLease("a");
        assertTrue(Thread.currentThread().isInterrupted());
        assertThrows(LeaseLostException.class, lease::close);
        assertFalse(Thread.currentThread().isInterrupted());
    }

    @Test
    void aCallbackHasRunWhenTheCallReturns() throws Exception {
        List<LeaseLostException> losses = new CopyOnWriteArrayList<>();
        Options slow = ONCE.onLoss(loss -> {
            LockSupport.parkNanos(200_000_000);
            losses.add(loss);
        });
        locks.lock("a", slow);
        Several both = locks.several(List.of("b", "c"), slow);
        locks.testing().endLease("a");
        assertEquals(1, losses.size());
        locks.testing().advance(ofSeconds(31));
        assertEquals(2, losses.size());
        assertThrows(LeaseLostException.class, both::close);
    }

    @Test
    void aWaitEndsWhenItsTimeHasPassedAndOneWithoutALimitGoesOn() throws Exception {
        Lease holder = locks.lock("a", ONCE.ttl(ofHours(100)));
        Future<String> limited = waitFor("a", Options.waitAtMost(ofHours(2)));
        Future<String> unlimited = waitFor("a", Options.waitForever());
        for (int step = 0; step < 2; step++) {
            while (!Fencepost.metrics().contains("fencepost_waiters{store=\"memory\"} 2")) {
                Thread.sleep(10);
            }
            locks.testing().advance(ofMinutes(90));
        }
        assertInstanceOf(BusyException.class, assertThrows(ExecutionException.class, limited::get).getCause());
        holder.close();
        assertEquals("a", unlimited.get());
    }

    @Test
    void twoHostsRunEachTickOnce() {
        List<Instant> ticks = new CopyOnWriteArrayList<>();
        Options inUtc = Options.waitForever().timeZone(ZoneOffset.UTC);
        try (Fencepost second = Fencepost.open("memory:own")) {
            for (Fencepost host : List.of(locks, second)) {
                host.schedule("a", "@daily", inUtc, run -> ticks.add(run.tick()));
            }
            for (int day = 0; day < 3; day++) {
                locks.testing().advance(ofDays(1));
            }
        }
        List<Long> hours = ticks.stream().map(tick -> Duration.between(ticks.get(0), tick).toHours()).toList();
        assertEquals(List.of(0L, 24L, 48L), hours);
    }

    @Test
    void aFailedRunIsRepeatedAfterTheRetryPause() {
        Logger log = Logger.getLogger("fencepost");
        log.setLevel(Level.OFF);
        try {
            List<Integer> attempts = new CopyOnWriteArrayList<>();
            locks.schedule("a", "@yearly", Options.waitForever().attempts(2), run -> {
                attempts.add(run.attempt());
                assertEquals(2, run.attempt());
            });
            locks.testing().advance(ofDays(366));
            assertEquals(List.of(1), attempts);
            locks.testing().advance(ofSeconds(10));
            assertEquals(List.of(1, 2), attempts);
        } finally {
            log.setLevel(null);
        }
    }

    @Test
    void itRefusesOtherStoresAndSharedServices(@TempDir Path folder) {
        try (Fencepost real = Fencepost.open("file:" + folder)) {
            for (Fencepost client : List.of(real, Fencepost.builder("http://127.0.0.1:7171").build())) {
                assertEquals("unsupported", assertThrows(FencepostException.class, client::testing).code());
            }
        }
    }

    @Test
    void itRefusesFreeLocksAndWrongTimes() {
        assertThrows(InvalidRequestException.class, () -> locks.testing().endLease("free"));
        for (Duration time : List.of(ofSeconds(-1), ofDays(40_000))) {
            assertThrows(InvalidRequestException.class, () -> locks.testing().advance(time));
        }
    }

    private Future<String> waitFor(String name, Options options) {
        FutureTask<String> task = new FutureTask<>(() -> locks.withLock(name, options, Lease::name));
        new Thread(task).start();
        return task;
    }
}
