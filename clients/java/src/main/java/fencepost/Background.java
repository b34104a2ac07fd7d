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

/** The package's own daemon threads, so that a busy common pool delays no renewal. They end when they are idle. */
final class Background {
    private static final ExecutorService WORKERS = Executors.newCachedThreadPool(Background::newThread);
    /** Null before Java 24, where a virtual thread occupies its carrier in a selector or in {@code synchronized}. */
    private static final ExecutorService VIRTUAL_WORKERS = newVirtualWorkers();
    private static final ScheduledThreadPoolExecutor TIMER = newScheduler();
    private static final ScheduledThreadPoolExecutor OVERTAKER = newScheduler();
    private static final Queue<Future<?>> CANCELLATIONS = new ConcurrentLinkedQueue<>();

    private Background() {}

    /** Runs a task that may block. */
    static void execute(Runnable task) {
        WORKERS.execute(task);
    }

    /** Runs a task that blocks on the caller's behalf. A virtual caller needs no platform thread for it. */
    static <T> Future<T> submitForCaller(Callable<T> task) {
        return (VIRTUAL_WORKERS != null && isVirtual() ? VIRTUAL_WORKERS : WORKERS).submit(task);
    }

    /** Whether a long wait of this thread in a selector could starve the other virtual threads. */
    static boolean wouldOccupyCarrier() {
        return VIRTUAL_WORKERS == null && isVirtual();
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

    /**
     * Runs a step of a renewal that overtakes the {@link RenewalQueue} because all of its threads are busy. The step
     * waits for no reply, but it may open a connection, so it stays off the timer's thread.
     */
    static void overtake(long delayMs, Runnable step) {
        OVERTAKER.schedule(step, delayMs, TimeUnit.MILLISECONDS);
    }

    private static boolean isVirtual() {
        return Thread.currentThread().getClass().getName().equals("java.lang.VirtualThread"); // Java 17 has no method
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
        Thread thread = new Thread(task, "fencepost");
        thread.setDaemon(true);
        return thread;
    }
}
