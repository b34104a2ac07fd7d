import fencepost.Fencepost;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.Objects;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;
import java.util.function.Function;

/** Assertions for the checks that only Java has. ../src/java.test.ts runs those, and expects the exit code 0. */
final class Check {
    interface Step {
        void run() throws Exception;
    }

    private Check() {}

    /** Runs the method that the first argument names. Two more arguments are a shared service and its token. */
    static void runMethod(Function<Fencepost, Object> create, String[] args) throws ReflectiveOperationException {
        Fencepost locks = args.length > 1
                ? Fencepost.builder(args[1]).token(args[2]).build()
                : Fencepost.open(System.getenv("FENCEPOST_STORE"));
        Object checks = create.apply(locks);
        checks.getClass().getDeclaredMethod(args[0]).invoke(checks);
    }

    static void equal(Object actual, Object expected) {
        that(Objects.equals(actual, expected), "expected " + expected + ", but got " + actual);
    }

    static void that(boolean condition, String otherwise) {
        if (!condition) {
            throw new AssertionError(otherwise);
        }
    }

    static <E extends Exception> E fails(Class<E> type, Step step) {
        try {
            step.run();
        } catch (Exception error) {
            Throwable thrown = error instanceof ExecutionException ? error.getCause() : error;
            if (type.isInstance(thrown)) {
                return type.cast(thrown);
            }
            throw new AssertionError("expected " + type, error);
        }
        throw new AssertionError("expected " + type);
    }

    static void eventually(BooleanSupplier condition) {
        for (long began = System.nanoTime(); !condition.getAsBoolean(); LockSupport.parkNanos(20_000_000)) {
            that(System.nanoTime() - began < TimeUnit.SECONDS.toNanos(60), "not within 60 s");
        }
    }

    static void awaitWaiter(String name) {
        eventually(() -> !cli("--json who " + name).replaceAll("\\s", "").contains("\"waiters\":[]"));
    }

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

    static void signal(String name, ProcessHandle process) throws IOException, InterruptedException {
        equal(new ProcessBuilder("kill", "-" + name, Long.toString(process.pid())).start().waitFor(), 0);
    }

    /** Runs the CLI on the store of {@code FENCEPOST_STORE}, and returns its output. */
    static String cli(String arguments) {
        try {
            Process cli = new ProcessBuilder(("fencepost " + arguments).split(" ")).redirectErrorStream(true).start();
            String output = new String(cli.getInputStream().readAllBytes());
            that(cli.onExit().join().exitValue() == 0, output); // after a `break`, the loss may interrupt this thread
            return output;
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }
}
