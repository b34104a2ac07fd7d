import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;

/** Starts the other threads of a check or a driver, and waits for them. The drivers run without JUnit. */
final class Threads {
    interface Step {
        void run() throws Exception;
    }

    private Threads() {}

    /** The thread is a virtual one if the property {@code virtual} is true. */
    static FutureTask<Void> onAnotherThread(Step step) {
        FutureTask<Void> task = new FutureTask<>(() -> {
            step.run();
            return null;
        });
        Thread thread = Boolean.getBoolean("virtual") ? newVirtualThread(task) : new Thread(task);
        thread.setDaemon(true);
        thread.start();
        return task;
    }

    /** Waits for the task, and returns what it has thrown, or null. */
    static Throwable failureOf(Future<?> task) throws InterruptedException {
        try {
            task.get();
            return null;
        } catch (ExecutionException failure) {
            return failure.getCause();
        }
    }

    static void eventually(BooleanSupplier condition) {
        for (long began = System.nanoTime(); !condition.getAsBoolean(); LockSupport.parkNanos(20_000_000)) {
            if (System.nanoTime() - began > TimeUnit.SECONDS.toNanos(60)) {
                throw new AssertionError("not within 60 s");
            }
        }
    }

    /** The checks are compiled for Java 17, which has no such threads. */
    private static Thread newVirtualThread(Runnable task) {
        try {
            Object builder = Thread.class.getMethod("ofVirtual").invoke(null);
            return (Thread) Class.forName("java.lang.Thread$Builder").getMethod("unstarted", Runnable.class)
                    .invoke(builder, task);
        } catch (ReflectiveOperationException tooOld) {
            throw new AssertionError("this Java has no virtual threads", tooOld);
        }
    }
}
