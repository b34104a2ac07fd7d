import static org.junit.jupiter.api.Assertions.assertAll;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import fencepost.AccessDeniedException;
import fencepost.BusyException;
import fencepost.FencedRow;
import fencepost.Fencepost;
import fencepost.FencepostException;
import fencepost.FencepostLock;
import fencepost.InvalidRequestException;
import fencepost.Job;
import fencepost.Lease;
import fencepost.LeaseLostException;
import fencepost.Options;
import fencepost.Several;
import fencepost.Task;
import fencepost.TransactionLock;
import fencepost.UnavailableException;
import java.nio.channels.spi.AbstractInterruptibleChannel;
import java.nio.file.Path;
import java.time.Duration;
import java.util.AbstractList;
import java.util.AbstractSet;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Iterator;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.logging.Logger;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.postgresql.ds.PGSimpleDataSource;

/** What only the Java client does. */
final class ClientChecks {
    private static final String STORE = System.getenv("FENCEPOST_STORE");
    private static final Options FOREVER = Options.waitForever();
    private static final Options SHORT_TTL = FOREVER.ttl(Duration.ofSeconds(6));

    private final Fencepost locks = Processes.openClient();

    @Test
    void reentrant() throws Exception {
        FencepostLock lock = locks.reentrant("a");
        Thread.currentThread().interrupt();
        lock.lock();
        assertTrue(locks.reentrant("a").tryLock() && Thread.interrupted(), "it enters again, and keeps the interrupt");
        assertEquals(lock.lease().fence(), locks.reentrant("a").lease().fence());
        lock.unlock();
        Threads.onAnotherThread(() -> {
            assertTrue(lock.isLocked() && !locks.reentrant("b").isLocked(), "others see which lock is held");
            assertTrue(!lock.tryLock() && !lock.tryLock(1, TimeUnit.SECONDS), "one hold is left");
            assertThrows(BusyException.class, locks.reentrant("a", Options.tryOnce())::lock);
            assertThrows(IllegalMonitorStateException.class, lock::unlock);
        }).get();

        Thread waiter = new Thread(() -> {
            lock.lock();
            locks.reentrant(Thread.interrupted() ? "interrupted" : "not interrupted").lock();
            lock.unlock();
        });
        waiter.start();
        Processes.awaitWaiter("a");
        waiter.interrupt();
        lock.unlock();
        waiter.join();
        assertTrue(!lock.isHeldByCurrentThread() && isFree("a") && !isFree("interrupted"), "the waiter has gone on");

        locks.reentrant("a", FOREVER.shared()).lock();
        assertThrows(InvalidRequestException.class, lock::lock);
        lock.unlock();
    }

    @Test
    void reentrantInterrupt() throws Exception {
        for (int turn = 0; turn < 50; turn++) {
            FutureTask<Boolean> attempt = new FutureTask<>(locks.reentrant("free-" + turn)::tryLock);
            Thread taker = new Thread(attempt);
            taker.start();
            LockSupport.parkNanos(turn * 50_000L);
            taker.interrupt();
            assertTrue(attempt.get(), "tryLock has met the grant of its own interrupted attempt");
        }
    }

    @Test
    void reentrantLoss() throws Exception {
        FencepostLock lock = locks.reentrant("a", SHORT_TTL);
        lock.lock();
        lock.lock();
        Processes.cli("break a");
        assertThrows(InterruptedException.class, () -> Thread.sleep(60_000));
        assertThrows(LeaseLostException.class, lock::lock);
        assertThrows(LeaseLostException.class, lock::unlock);
        assertThrows(LeaseLostException.class, lock::unlock);

        lock.lock();
        Processes.cli("break a");
        assertThrows(LeaseLostException.class, lock::unlock);
        assertTrue(!lock.isHeldByCurrentThread() && !Thread.interrupted(), "the thread is as good as new");
    }

    @Test
    void reentrantInJob() throws Exception {
        for (String name : List.of("scheduled", "leading")) {
            FencepostLock lock = locks.reentrant(name);
            CompletableFuture<Lease> started = new CompletableFuture<>();
            FutureTask<Void> checks = new FutureTask<>(() -> {
                assertTrue(lock.tryLock() && lock.lease() == started.get(), "the task enters its job's lock");
                lock.lease().close(); // as a try-with-resources statement would
                lock.unlock();
                assertFalse(lock.isHeldByCurrentThread(), "no unlock is due");
                assertThrows(IllegalMonitorStateException.class, lock::unlock);
                Threads.onAnotherThread(() -> assertFalse(lock.tryLock(), "the job still has its lock")).get();
                assertThrows(BusyException.class, () -> locks.lock(name, Options.waitAtMost(Duration.ofSeconds(1))));
                lock.lock(); // the task's end releases this hold too
                return null;
            });
            Task<Lease> task = lease -> {
                started.complete(lease);
                checks.run();
            };
            try (Job job = name.equals("leading")
                    ? locks.lead(name, "", FOREVER, task)
                    : locks.schedule(name, "* * * * * *", task)) {
                checks.get();
            }
            Threads.eventually(() -> !lock.isLocked());
        }

        FutureTask<Boolean> afterResigning = new FutureTask<>(locks.reentrant("resigning")::tryLock);
        locks.lead("resigning", "", FOREVER, leadership -> {
            leadership.close();
            afterResigning.run();
        });
        assertTrue(afterResigning.get(), "a task that has closed its lease takes the lock as anybody does");
    }

    @Test
    void checkManually() throws Exception {
        Options manual = SHORT_TTL.checkManually();
        FencepostLock lock = locks.reentrant("a", manual);
        lock.lock();
        lock.lock();
        Several several = locks.several(List.of("b", "c"), manual);
        FutureTask<String> future = locks.withLock("d", manual, lease -> new FutureTask<>(() -> "done"));
        CountDownLatch isLost = new CountDownLatch(1);
        assertEquals("committed", locks.withLock("e", manual.onLoss(loss -> isLost.countDown()), lease -> {
            List.of("a", "b", "d", "e").forEach(name -> Processes.cli("break " + name));
            isLost.await();
            Thread.sleep(2500); // all four have been renewed since, and an interrupt would end this
            return "committed";
        }));

        assertFalse(future.isCancelled(), "the loss has cancelled a future");
        assertThrows(LeaseLostException.class, lock.lease()::check);
        assertThrows(LeaseLostException.class, several::check);
        lock.unlock();
        lock.unlock();
        several.close();

        // Only the release finds this loss, and the work's own exception must get through.
        assertThrows(ArithmeticException.class, () -> locks.withLock("f", FOREVER.checkManually(), lease -> {
            Processes.cli("break f");
            throw new ArithmeticException();
        }));
        assertThrows(InvalidRequestException.class, () -> locks.lead("g", "", manual, leadership -> {}));
    }

    @Test
    void close() throws Exception {
        Fencepost other = Fencepost.builder(STORE).takeover(true).open();
        other.lock("busy", FOREVER);
        Lease own = locks.lock("own", FOREVER);
        CountDownLatch working = new CountDownLatch(2);
        locks.lead("leading", "", FOREVER, leadership -> {
            working.countDown();
            Thread.sleep(Long.MAX_VALUE);
        });
        locks.schedule("sleeping", "0 0 29 2 *", run -> {});
        Future<?> waiter = Threads.onAnotherThread(() -> locks.lock("busy", FOREVER));
        Options renewedEvery4s = FOREVER.ttl(Duration.ofSeconds(12));
        Future<?> slow = Threads.onAnotherThread(() -> locks.withLock("slow", renewedEvery4s, lease -> {
            working.countDown();
            assertInstanceOf(FencepostException.class, Threads.failureOf(waiter)); // close has begun
            for (long before = Long.MAX_VALUE, now; (now = expiresInMs("slow")) <= before; before = now) {
                Thread.sleep(100); // until the store shows a renewal
            }
            return null;
        }));
        CompletableFuture<LeaseLostException> loss = new CompletableFuture<>();
        locks.lock("endless", FOREVER.ttl(Duration.ofMinutes(10)).onLoss(loss::complete));
        working.await();
        Processes.awaitWaiter("busy");

        long began = System.nanoTime();
        locks.close();
        assertTrue(System.nanoTime() - began > TimeUnit.SECONDS.toNanos(9), "close has not waited for the holders");
        slow.get();
        assertEquals("closed", assertInstanceOf(FencepostException.class, Threads.failureOf(waiter)).code());
        loss.get();
        assertThrows(LeaseLostException.class, own::close);
        assertEquals("closed", assertThrows(FencepostException.class, () -> locks.leader("leading")).code());
        assertEquals(1L, ProcessHandle.current().children().count());
        List<Boolean> areFree = new ArrayList<>();
        for (String name : List.of("own", "leading", "slow", "endless")) {
            areFree.add(other.reentrant(name).tryLock());
        }
        assertEquals(List.of(true, true, true, false), areFree);
    }

    @Test
    void closeInsideBlock() throws Exception {
        List<String> names = IntStream.range(0, 20).mapToObj(number -> "own-" + number).toList();
        Several own = locks.several(names, FOREVER);
        List<Future<?>> waiters = new ArrayList<>();
        for (String name : names.subList(0, 3)) {
            waiters.add(Threads.onAnotherThread(() -> locks.lock(name, FOREVER).close()));
            Processes.awaitWaiter(name);
        }

        locks.close();
        assertFalse(Processes.cli("ls").contains("own-"), "a lock has stayed behind");
        for (Future<?> waiter : waiters) {
            assertEquals("closed", assertInstanceOf(FencepostException.class, Threads.failureOf(waiter)).code());
        }
        assertFalse(Thread.interrupted(), "close has interrupted its caller");
        assertThrows(LeaseLostException.class, own::close);
    }

    @Test
    void closeShared() throws Exception {
        CountDownLatch isLeading = new CountDownLatch(1);
        locks.lead("leading", "", FOREVER, leadership -> {
            isLeading.countDown();
            Thread.sleep(Long.MAX_VALUE);
        });
        locks.schedule("a", "* * * * * *", run -> {});
        isLeading.await();

        locks.close();
        assertFalse(Processes.cli("ls").contains("leading"), "the leader has not resigned");
        assertEquals("closed", assertThrows(FencepostException.class, () -> isFree("b")).code());
        // The JVM exits only if both jobs have ended.
    }

    @Test
    void finishAtClose() throws Exception {
        startLongRun().await();
        locks.close();
        assertTrue(Processes.cli("jobs a").contains("succeeded"), "close has not waited for the run");
    }

    @Test
    void finishAtSignal() throws Exception {
        startLongRun().await();
        Processes.signal("TERM", ProcessHandle.current());
    }

    /** The run fails only when the shutdown hook of java.util.logging has removed the handlers. */
    @Test
    void failAtSignal() throws Exception {
        Logger root = Logger.getLogger("");
        root.info("started");
        CountDownLatch hasBegun = new CountDownLatch(1);
        locks.schedule("a", "* * * * * *", run -> {
            hasBegun.countDown();
            Threads.eventually(() -> root.getHandlers().length == 0);
            throw new IllegalStateException("no paper");
        });
        hasBegun.await();
        Processes.signal("TERM", ProcessHandle.current());
    }

    @Test
    void warnAtClose() throws Exception {
        CountDownLatch hasBegun = new CountDownLatch(1);
        CountDownLatch hasWarned = new CountDownLatch(1);
        Logger log = Logger.getLogger("fencepost");
        log.setFilter(line -> {
            if (line.getMessage().startsWith("the shutdown is waiting for a run of a,")) {
                hasWarned.countDown();
            }
            return true;
        });
        locks.schedule("a", "* * * * * *", run -> {
            hasBegun.countDown();
            hasWarned.await();
        });
        hasBegun.await();
        locks.close();
        log.setFilter(null); // this use also keeps the logger from being collected earlier
    }

    @Test
    void exitInRun() {
        locks.schedule("a", "* * * * * *", run -> System.exit(0));
    }

    /** The run outlasts the 10 s that other work gets, and then needs the client. */
    private CountDownLatch startLongRun() {
        CountDownLatch hasBegun = new CountDownLatch(1);
        locks.schedule("a", "* * * * * *", run -> {
            hasBegun.countDown();
            Thread.sleep(12_000);
            System.out.print(isFree("b") ? "finished" : "busy");
        });
        return hasBegun;
    }

    @Test
    void memory() throws Exception {
        locks.close();
        Fencepost[] first = new Fencepost[1];
        Threads.onAnotherThread(() -> first[0] = Fencepost.open("memory:tests")).get(); // the service outlives a thread
        try (Fencepost second = Fencepost.open("memory:tests")) {
            first[0].lock("a", FOREVER);
            assertFalse(second.reentrant("a").tryLock(), "two clients exclude each other");
            first[0].close();
            assertTrue(second.reentrant("a").tryLock(), "the service ends only with its last client");

            String result = "é".repeat(100_000);
            second.once("long", String.class, FOREVER, lease -> result);
            assertTrue(second.once("long", String.class, FOREVER, lease -> "again").equals(result), "it is whole");
        }
        assertEquals(0L, ProcessHandle.current().children().count());
    }

    @Test
    void mistakes() {
        String withPassword = STORE.replace("//", "//nobody:secret@");
        List<Exception> errors = List.of(
                assertThrows(AccessDeniedException.class, () -> Fencepost.open(withPassword)),
                assertThrows(InvalidRequestException.class, () -> Fencepost.open("nothing://:secret@a")),
                assertThrows(InvalidRequestException.class, () -> Fencepost.open(null)),
                assertThrows(InvalidRequestException.class, () -> Fencepost.open("http://127.0.0.1:7171")),
                assertThrows(InvalidRequestException.class, Fencepost.builder(withPassword)::build),
                assertThrows(UnavailableException.class, Fencepost.builder(STORE).program(Path.of("none"))::open));
        errors.forEach(error -> System.out.println(error.getMessage()));
    }

    /** The heap of the test has room for each of these values, but not for a copy. */
    @Test
    void limits() throws Exception {
        List<String> endless = new AbstractList<>() {
            @Override
            public String get(int index) {
                assertTrue(index < 1_000_000, "the call reads on");
                return "name-" + index;
            }

            @Override
            public int size() {
                return Integer.MAX_VALUE;
            }
        };
        List<FencedRow> rows = new AbstractList<>() {
            @Override
            public FencedRow get(int index) {
                return FencedRow.of(endless.get(index), "orders").key("id", index);
            }

            @Override
            public int size() {
                return endless.size();
            }
        };
        List<Integer> zeros = Collections.nCopies(Integer.MAX_VALUE, 0);
        Set<String> names = new AbstractSet<>() {
            @Override
            public Iterator<String> iterator() {
                return endless.iterator();
            }

            @Override
            public int size() {
                return endless.size();
            }
        };
        Set<String> view = Collections.unmodifiableSet(names); // the client has to sort such a set
        String huge = "x".repeat(40_000_000);
        assertAll(
                () -> assertRefused("invalid", () -> locks.several(endless, FOREVER)),
                () -> assertRefused("invalid", () -> TransactionLock.of(endless)),
                () -> assertRefused("invalid", () -> locks.fenced(new PGSimpleDataSource(), rows, FOREVER, db -> 0)),
                () -> assertRefused("invalid", () -> locks.lock(huge, FOREVER)),
                () -> assertRefused("invalid", () -> locks.several(List.of("a", huge), FOREVER)),
                () -> assertRefused("invalid", () -> TransactionLock.of(huge)),
                () -> assertRefused("too-large", () -> locks.campaign("a", huge, FOREVER)),
                () -> assertRefused("too-large", () -> locks.once("a", int.class, FOREVER.payload(huge), key -> 1)),
                () -> assertRefused("too-large", () -> locks.once("a", int.class, FOREVER.payload(view), key -> 1)),
                () -> assertRefused("too-large", () -> locks.once("a", int.class, FOREVER.payload(zeros), key -> 1)));

        // Bytes have no limit, because the client sends their digest.
        assertEquals(1, locks.once("b", int.class, FOREVER.payload(new byte[10_000_000]), key -> 1));
    }

    private static void assertRefused(String code, Executable call) {
        try {
            assertEquals(code, assertThrows(FencepostException.class, call).code());
        } catch (OutOfMemoryError copied) { // it would end JUnit's run
            throw new AssertionError("the call has copied its input", copied);
        }
    }

    /** Under the C locale, the JVM would pass this namespace on as "m?nchen", and share no lock with other hosts. */
    @Test
    void umlaut() throws Exception {
        try (Fencepost other = Fencepost.builder(STORE).namespace("münchen").open()) {
            other.lock("a", FOREVER);
            System.out.print(Processes.cli("--namespace m?nchen ls").contains("exclusive") ? "garbled" : "intact");
        } catch (InvalidRequestException refused) {
            System.out.print(refused.getMessage());
        }
    }

    /** The JDK's {@code FileChannel} holds up an interrupt in the same way while its disk stalls. */
    @Test
    void stuckThread() throws Exception {
        CountDownLatch isStuck = new CountDownLatch(1);
        class StalledChannel extends AbstractInterruptibleChannel {
            void write() {
                begin();
                new CompletableFuture<>().join();
            }

            @Override
            protected void implCloseChannel() {
                isStuck.countDown();
                new CompletableFuture<>().join();
            }
        }

        try (Lease other = locks.lock("other", SHORT_TTL)) {
            Threads.onAnotherThread(() -> {
                locks.lock("stalled", FOREVER.maxHold(Duration.ofSeconds(6)));
                new StalledChannel().write();
            });
            isStuck.await();
            Thread.sleep(7000);
            assertFalse(isFree("other"), "the other lock has expired");
        }
    }

    @Test
    void pausedService() throws Exception {
        ProcessHandle service = ProcessHandle.current().children().findFirst().orElseThrow();
        List<Lease> leases = new ArrayList<>();
        for (int number = 0; number < 30; number++) {
            leases.add(locks.lock("a-" + number, FOREVER.ttl(Duration.ofMinutes(10))));
        }
        Processes.signal("STOP", service);
        long began = System.nanoTime();
        try {
            for (Future<?> release : leases.stream().map(lease -> Threads.onAnotherThread(lease::close)).toList()) {
                release.get();
            }
            long tookMs = TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - began);
            assertTrue(tookMs < 10_000, "the release has waited its 5 s twice: " + tookMs + " ms");
            Thread.sleep(3000); // until all are due for a repeat
            assertEquals(16L, threadsIn("Release."));
        } finally {
            Processes.signal("CONT", service);
        }
    }

    /** A search for a missing class takes about as long as a lock. */
    @Test
    void withoutSpring() throws Exception {
        List<String> searches = new ArrayList<>();
        Thread.currentThread().setContextClassLoader(new ClassLoader() {
            @Override
            protected Class<?> findClass(String name) throws ClassNotFoundException {
                searches.add(name);
                return super.findClass(name);
            }
        });
        for (int turn = 0; turn < 3; turn++) {
            locks.withLock("a", FOREVER, lease -> 0);
            locks.lock("a", FOREVER).close();
        }
        assertEquals(1L, searches.stream().filter(name -> name.contains("spring")).count());
    }

    @Test
    void closePaused() throws Exception {
        Processes.signal("STOP", ProcessHandle.current().children().findFirst().orElseThrow());
        locks.close();
    }

    private static long threadsIn(String method) {
        return Thread.getAllStackTraces().values().stream()
                .filter(stack -> List.of(stack).toString().contains(method))
                .count();
    }

    private static long expiresInMs(String name) {
        JsonObject lock = JsonParser.parseString(Processes.cli("--json who " + name)).getAsJsonObject();
        return lock.getAsJsonArray("holders").get(0).getAsJsonObject().get("expires_in_ms").getAsLong();
    }

    private boolean isFree(String name) throws InterruptedException {
        try {
            return locks.withLock(name, Options.tryOnce(), lease -> true);
        } catch (BusyException busy) {
            return false;
        }
    }
}
