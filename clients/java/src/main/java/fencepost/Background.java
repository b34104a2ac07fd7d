package fencepost;

import java.util.Queue;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;

/** The package's own daemon threads, so that a busy common pool delays no renewal. They end when they are idle. */
final class Background {
    private static final ExecutorService WORKERS = Executors.newCachedThreadPool(Background::newThread);
    /** Null before Java 24, where a virtual thread occupies its carrier in a selector or in {@code synchronized}. */
    private static final ExecutorService VIRTUAL_WORKERS = newVirtualWorkers();
    private static final ScheduledThreadPoolExecutor TIMER = newScheduler();
    private static final Queue<Runnable> TASKS = new ConcurrentLinkedQueue<>();
    /** Whether a worker is on its way to {@link #TASKS}. */
    private static final AtomicBoolean IS_WORKER_CALLED = new AtomicBoolean();
    private static final Queue<Future<?>> CANCELLATIONS = new ConcurrentLinkedQueue<>();

    private Background() {}

    /**
     * Runs a task that may block. A worker calls the next one before it begins a task, so no task waits for another,
     * and yet a burst of short ones, as when a whole batch of leases is lost, needs only a few threads.
     */
    static void execute(Runnable task) {
        TASKS.add(task);
        callWorker();
    }

    /** Runs a task that blocks on the caller's behalf. A virtual caller needs no platform thread for it. */
    static <T> Future<T> submitForCaller(Callable<T> task) {
        return (VIRTUAL_WORKERS != null && isVirtual(Thread.currentThread()) ? VIRTUAL_WORKERS : WORKERS).submit(task);
    }

    static boolean isVirtual(Thread thread) {
        return thread.getClass().getName().equals("java.lang.VirtualThread"); // Java 17 has no method
    }

    /** Runs a task that cancels a wait and releases its late grant. {@link #awaitCancellations} waits for it. */
    static void submitCancellation(Callable<?> task) {
        CANCELLATIONS.removeIf(Future::isDone);
        CANCELLATIONS.add(submitForCaller(task));
    }

    /** Waits until the cancelled waits have ended, which takes some seconds at most. */
    static void awaitCancellations() {
        for (Future<?> cancellation : CANCELLATIONS) {
            Uninterruptibly.call(() -> {
                try {
                    return cancellation.get();
                } catch (ExecutionException nothingToRelease) {
                    return null;
                }
            });
        }
    }

    /** Runs a task that never blocks, after a delay. */
    static Future<?> schedule(long delayMs, Runnable task) {
        return TIMER.schedule(task, delayMs, TimeUnit.MILLISECONDS);
    }

    private static void callWorker() {
        if (!TASKS.isEmpty() && !IS_WORKER_CALLED.getAndSet(true)) {
            try {
                WORKERS.execute(Background::work);
            } catch (OutOfMemoryError noThread) {
                IS_WORKER_CALLED.set(false);
                throw noThread;
            }
        }
    }

    private static void work() {
        IS_WORKER_CALLED.set(false);
        for (Runnable task = TASKS.poll(); task != null; task = TASKS.poll()) {
            try {
                callWorker();
            } finally {
                task.run();
            }
            Thread.interrupted(); // it was meant for that task
        }
    }

    private static ExecutorService newVirtualWorkers() {
        try {
            return Runtime.version().feature() < 24
                    ? null
                    : (ExecutorService) Executors.class.getMethod("newVirtualThreadPerTaskExecutor").invoke(null);
        } catch (ReflectiveOperationException missing) {
            return null;
        }
    }

    private static ScheduledThreadPoolExecutor newScheduler() {
        ScheduledThreadPoolExecutor scheduler = new ScheduledThreadPoolExecutor(1, Background::newThread);
        scheduler.setRemoveOnCancelPolicy(true);
        scheduler.setKeepAliveTime(1, TimeUnit.MINUTES);
        scheduler.allowCoreThreadTimeOut(true);
        return scheduler;
    }

    private static Thread newThread(Runnable task) {
        // It serves all callers, so it must not inherit the tenant or the class loader of the one that came first.
        Thread thread = new Thread(null, task, "fencepost", 0, false);
        thread.setContextClassLoader(Background.class.getClassLoader());
        thread.setDaemon(true);
        return thread;
    }
}
