import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import fencepost.AccessDeniedException;
import fencepost.BusyException;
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
import fencepost.UnavailableException;
import java.nio.channels.spi.AbstractInterruptibleChannel;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.logging.Logger;
import java.util.stream.IntStream;

/** What only the Java client does. */
final class ClientChecks {
    private static final String STORE = System.getenv("FENCEPOST_STORE");
    private static final Options FOREVER = Options.waitForever();
    private static final Options SHORT_TTL = FOREVER.ttl(Duration.ofSeconds(6));

    private final Fencepost locks;

    private ClientChecks(Fencepost locks) {
        this.locks = locks;
    }

    public static void main(String[] args) throws ReflectiveOperationException {
        Check.runMethod(ClientChecks::new, args);
    }

    void reentrant() throws Exception {
        FencepostLock lock = locks.reentrant("a");
        Thread.currentThread().interrupt();
        lock.lock();
        Check.that(locks.reentrant("a").tryLock() && Thread.interrupted(), "it enters again, and keeps the interrupt");
        Check.equal(locks.reentrant("a").lease().fence(), lock.lease().fence());
        lock.unlock();
        Check.onAnotherThread(() -> {
            Check.that(lock.isLocked() && !locks.reentrant("b").isLocked(), "others see which lock is held");
            Check.that(!lock.tryLock() && !lock.tryLock(1, TimeUnit.SECONDS), "one hold is left");
            Check.fails(BusyException.class, locks.reentrant("a", Options.tryOnce())::lock);
            Check.fails(IllegalMonitorStateException.class, lock::unlock);
        }).get();

        Thread waiter = new Thread(() -> {
            lock.lock();
            locks.reentrant(Thread.interrupted() ? "interrupted" : "not interrupted").lock();
            lock.unlock();
        });
        waiter.start();
        Check.awaitWaiter("a");
        waiter.interrupt();
        lock.unlock();
        waiter.join();
        Check.that(!lock.isHeldByCurrentThread() && isFree("a") && !isFree("interrupted"), "the waiter has gone on");

        locks.reentrant("a", FOREVER.shared()).lock();
        Check.fails(InvalidRequestException.class, lock::lock);
        lock.unlock();
    }

    void reentrantInterrupt() throws Exception {
        for (int turn = 0; turn < 50; turn++) {
            FutureTask<Boolean> attempt = new FutureTask<>(locks.reentrant("free-" + turn)::tryLock);
            Thread taker = new Thread(attempt);
            taker.start();
            LockSupport.parkNanos(turn * 50_000L);
            taker.interrupt();
            Check.that(attempt.get(), "tryLock has met the grant of its own interrupted attempt");
        }
    }

    void reentrantLoss() throws Exception {
        FencepostLock lock = locks.reentrant("a", SHORT_TTL);
        lock.lock();
        lock.lock();
        Check.cli("break a");
        Check.fails(InterruptedException.class, () -> Thread.sleep(60_000));
        Check.fails(LeaseLostException.class, lock::lock);
        Check.fails(LeaseLostException.class, lock::unlock);
        Check.fails(LeaseLostException.class, lock::unlock);

        lock.lock();
        Check.cli("break a");
        Check.fails(LeaseLostException.class, lock::unlock);
        Check.that(!lock.isHeldByCurrentThread() && !Thread.interrupted(), "the thread is as good as new");
    }

    void reentrantInJob() throws Exception {
        for (String name : List.of("scheduled", "leading")) {
            FencepostLock lock = locks.reentrant(name);
            CompletableFuture<Lease> started = new CompletableFuture<>();
            FutureTask<Void> checks = new FutureTask<>(() -> {
                Check.that(lock.tryLock() && lock.lease() == started.get(), "the task enters its job's lock");
                lock.lease().close(); // as a try-with-resources statement would
                lock.unlock();
                Check.that(!lock.isHeldByCurrentThread(), "no unlock is due");
                Check.fails(IllegalMonitorStateException.class, lock::unlock);
                Check.onAnotherThread(() -> Check.that(!lock.tryLock(), "the job still has its lock")).get();
                Check.fails(BusyException.class, () -> locks.lock(name, Options.waitAtMost(Duration.ofSeconds(1))));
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
            Check.eventually(() -> !lock.isLocked());
        }

        FutureTask<Boolean> afterResigning = new FutureTask<>(locks.reentrant("resigning")::tryLock);
        locks.lead("resigning", "", FOREVER, leadership -> {
            leadership.close();
            afterResigning.run();
        });
        Check.that(afterResigning.get(), "a task that has closed its lease takes the lock as anybody does");
    }

    void checkManually() throws Exception {
        Options manual = SHORT_TTL.checkManually();
        FencepostLock lock = locks.reentrant("a", manual);
        lock.lock();
        lock.lock();
        Several several = locks.several(List.of("b", "c"), manual);
        FutureTask<String> future = locks.withLock("d", manual, lease -> new FutureTask<>(() -> "done"));
        CountDownLatch isLost = new CountDownLatch(1);
        Check.equal(locks.withLock("e", manual.onLoss(loss -> isLost.countDown()), lease -> {
            List.of("a", "b", "d", "e").forEach(name -> Check.cli("break " + name));
            isLost.await();
            Thread.sleep(2500); // all four have been renewed since, and an interrupt would end this
            return "committed";
        }), "committed");

        Check.that(!future.isCancelled(), "the loss has cancelled a future");
        Check.fails(LeaseLostException.class, lock.lease()::check);
        Check.fails(LeaseLostException.class, several::check);
        lock.unlock();
        lock.unlock();
        several.close();

        // Only the release finds this loss, and the work's own exception must get through.
        Check.fails(ArithmeticException.class, () -> locks.withLock("f", FOREVER.checkManually(), lease -> {
            Check.cli("break f");
            throw new ArithmeticException();
        }));
        Check.fails(InvalidRequestException.class, () -> locks.lead("g", "", manual, leadership -> {}));
    }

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
        Future<?> waiter = Check.onAnotherThread(() -> locks.lock("busy", FOREVER));
        Options renewedEvery4s = FOREVER.ttl(Duration.ofSeconds(12));
        Future<?> slow = Check.onAnotherThread(() -> locks.withLock("slow", renewedEvery4s, lease -> {
            working.countDown();
            Check.fails(FencepostException.class, waiter::get); // close has begun
            for (long before = Long.MAX_VALUE, now; (now = expiresInMs("slow")) <= before; before = now) {
                Thread.sleep(100); // until the store shows a renewal
            }
            return null;
        }));
        CompletableFuture<LeaseLostException> loss = new CompletableFuture<>();
        locks.lock("endless", FOREVER.ttl(Duration.ofMinutes(10)).onLoss(loss::complete));
        working.await();
        Check.awaitWaiter("busy");

        long began = System.nanoTime();
        locks.close();
        Check.that(System.nanoTime() - began > TimeUnit.SECONDS.toNanos(9), "close has not waited for the holders");
        slow.get();
        Check.equal(Check.fails(FencepostException.class, waiter::get).code(), "closed");
        loss.get();
        Check.fails(LeaseLostException.class, own::close);
        Check.equal(Check.fails(FencepostException.class, () -> locks.leader("leading")).code(), "closed");
        Check.equal(ProcessHandle.current().children().count(), 1L);
        List<Boolean> areFree = new ArrayList<>();
        for (String name : List.of("own", "leading", "slow", "endless")) {
            areFree.add(other.reentrant(name).tryLock());
        }
        Check.equal(areFree, List.of(true, true, true, false));
    }

    void closeInsideBlock() throws Exception {
        List<String> names = IntStream.range(0, 20).mapToObj(number -> "own-" + number).toList();
        Several own = locks.several(names, FOREVER);
        List<Future<?>> waiters = new ArrayList<>();
        for (String name : names.subList(0, 3)) {
            waiters.add(Check.onAnotherThread(() -> locks.lock(name, FOREVER).close()));
            Check.awaitWaiter(name);
        }

        locks.close();
        Check.that(!Check.cli("ls").contains("own-"), "a lock has stayed behind");
        for (Future<?> waiter : waiters) {
            Check.equal(Check.fails(FencepostException.class, waiter::get).code(), "closed");
        }
        Check.that(!Thread.interrupted(), "close has interrupted its caller");
        Check.fails(LeaseLostException.class, own::close);
    }

    void closeShared() throws Exception {
        CountDownLatch isLeading = new CountDownLatch(1);
        locks.lead("leading", "", FOREVER, leadership -> {
            isLeading.countDown();
            Thread.sleep(Long.MAX_VALUE);
        });
        locks.schedule("a", "* * * * * *", run -> {});
        isLeading.await();

        locks.close();
        Check.that(!Check.cli("ls").contains("leading"), "the leader has not resigned");
        Check.equal(Check.fails(FencepostException.class, () -> isFree("b")).code(), "closed");
        // The JVM exits only if both jobs have ended.
    }

    void finishAtClose() throws Exception {
        startLongRun().await();
        locks.close();
        Check.that(Check.cli("jobs a").contains("succeeded"), "close has not waited for the run");
    }

    void finishAtSignal() throws Exception {
        startLongRun().await();
        Check.signal("TERM", ProcessHandle.current());
    }

    /** The run fails only when the shutdown hook of java.util.logging has removed the handlers. */
    void failAtSignal() throws Exception {
        Logger root = Logger.getLogger("");
        root.info("started");
        CountDownLatch hasBegun = new CountDownLatch(1);
        locks.schedule("a", "* * * * * *", run -> {
            hasBegun.countDown();
            Check.eventually(() -> root.getHandlers().length == 0);
            throw new IllegalStateException("no paper");
        });
        hasBegun.await();
        Check.signal("TERM", ProcessHandle.current());
    }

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

    void memory() throws Exception {
        locks.close();
        Fencepost[] first = new Fencepost[1];
        Check.onAnotherThread(() -> first[0] = Fencepost.open("memory:tests")).get(); // the service outlives a thread
        try (Fencepost second = Fencepost.open("memory:tests")) {
            first[0].lock("a", FOREVER);
            Check.that(!second.reentrant("a").tryLock(), "two clients exclude each other");
            first[0].close();
            Check.that(second.reentrant("a").tryLock(), "the service ends only with its last client");

            String result = "é".repeat(100_000);
            second.once("long", String.class, FOREVER, lease -> result);
            Check.that(second.once("long", String.class, FOREVER, lease -> "again").equals(result), "it is whole");
        }
        Check.equal(ProcessHandle.current().children().count(), 0L);
    }

    void mistakes() {
        String withPassword = STORE.replace("//", "//nobody:secret@");
        List<Exception> errors = List.of(
                Check.fails(AccessDeniedException.class, () -> Fencepost.open(withPassword)),
                Check.fails(InvalidRequestException.class, () -> Fencepost.open("nothing://:secret@a")),
                Check.fails(InvalidRequestException.class, () -> Fencepost.open(null)),
                Check.fails(InvalidRequestException.class, () -> Fencepost.open("http://127.0.0.1:7171")),
                Check.fails(InvalidRequestException.class, Fencepost.builder(withPassword)::build),
                Check.fails(UnavailableException.class, Fencepost.builder(STORE).program(Path.of("none"))::open));
        errors.forEach(error -> System.out.println(error.getMessage()));
    }

    /** Under the C locale, the JVM would pass this namespace on as "m?nchen", and share no lock with other hosts. */
    void umlaut() throws Exception {
        try (Fencepost other = Fencepost.builder(STORE).namespace("münchen").open()) {
            other.lock("a", FOREVER);
            System.out.print(Check.cli("--namespace m?nchen ls").contains("exclusive") ? "garbled" : "intact");
        } catch (InvalidRequestException refused) {
            System.out.print(refused.getMessage());
        }
    }

    /** The JDK's {@code FileChannel} holds up an interrupt in the same way while its disk stalls. */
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
            Check.onAnotherThread(() -> {
                locks.lock("stalled", FOREVER.maxHold(Duration.ofSeconds(6)));
                new StalledChannel().write();
            });
            isStuck.await();
            Thread.sleep(7000);
            Check.that(!isFree("other"), "the other lock has expired");
        }
    }

    void pausedService() throws Exception {
        ProcessHandle service = ProcessHandle.current().children().findFirst().orElseThrow();
        List<Lease> leases = new ArrayList<>();
        for (int number = 0; number < 30; number++) {
            leases.add(locks.lock("a-" + number, FOREVER.ttl(Duration.ofMinutes(10))));
        }
        Check.signal("STOP", service);
        long began = System.nanoTime();
        try {
            for (Future<?> release : leases.stream().map(lease -> Check.onAnotherThread(lease::close)).toList()) {
                release.get();
            }
            long tookMs = TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - began);
            Check.that(tookMs < 10_000, "the release has waited its 5 s twice: " + tookMs + " ms");
            Thread.sleep(3000); // until all are due for a repeat
            Check.equal(threadsIn("Release."), 16L);
        } finally {
            Check.signal("CONT", service);
        }
    }

    /** A search for a missing class takes about as long as a lock. */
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
        Check.equal(searches.stream().filter(name -> name.contains("spring")).count(), 1L);
    }

    void closePaused() throws Exception {
        Check.signal("STOP", ProcessHandle.current().children().findFirst().orElseThrow());
        locks.close();
    }

    private static long threadsIn(String method) {
        return Thread.getAllStackTraces().values().stream()
                .filter(stack -> List.of(stack).toString().contains(method))
                .count();
    }

    private static long expiresInMs(String name) {
        JsonObject lock = JsonParser.parseString(Check.cli("--json who " + name)).getAsJsonObject();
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
