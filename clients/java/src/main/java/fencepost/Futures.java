package fencepost;

import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;

/** Holds a lease while work goes on behind a future. The caller does not wait: it may have to complete that future. */
final class Futures {
    private Futures() {}

    /**
     * Returns what the caller gets for {@code result}, which is a {@link Future} or a {@link CompletionStage}. A plain
     * {@link CompletableFuture} is replaced by one that completes after the release, and by default fails after a loss.
     * We cannot replace other classes, so the caller gets the original. A loss is then logged, and cancels it if the
     * loss would otherwise have interrupted the thread.
     */
    @SuppressWarnings("unchecked") // the replacement has the same class
    static <T> T holdUntilDone(Lease lease, T result) {
        if (result.getClass() == CompletableFuture.class) {
            return (T) afterRelease(lease, (CompletableFuture<?>) result);
        }
        lease.stopWorkBy(() -> cancel(result));
        whenDone(result, () -> release(lease), () -> release(lease));
        return result;
    }

    static boolean isFuture(Object result) {
        return result instanceof Future || result instanceof CompletionStage;
    }

    /** Runs one of the two tasks in the background, as soon as the future has an outcome. */
    static void whenDone(Object future, Runnable afterSuccess, Runnable afterFailure) {
        if (future instanceof CompletionStage<?> stage) {
            stage.whenComplete((value, error) -> Background.execute(error == null ? afterSuccess : afterFailure));
            return;
        }
        Background.execute(() -> {
            Runnable next = afterFailure;
            try {
                ((Future<?>) future).get();
                next = afterSuccess;
            } catch (ExecutionException | CancellationException | InterruptedException callerGetsIt) {
                return;
            } finally {
                next.run();
            }
        });
    }

    /** Cancelling a {@link CompletableFuture} stops no work, so neither a loss nor the caller cancels the original. */
    private static CompletableFuture<Object> afterRelease(Lease lease, CompletableFuture<?> work) {
        lease.stopWorkBy(() -> {});
        CompletableFuture<Object> released = new CompletableFuture<>();
        // The caller's stages run on this thread. It inherits the caller's thread-locals, and serves nobody else.
        Thread completer = new Thread(() -> work.whenComplete((value, error) -> {
            LeaseLostException loss = lease.endWork();
            if (loss != null) {
                released.completeExceptionally(error == null ? loss : new LeaseLostException(loss.getMessage(), error));
            } else if (error != null) {
                released.completeExceptionally(error);
            } else {
                released.complete(value);
            }
        }), "fencepost");
        completer.setDaemon(true);
        work.whenComplete((value, error) -> completer.start());
        return released;
    }

    private static void cancel(Object result) {
        try {
            if (result instanceof Future<?> future) {
                future.cancel(true);
            }
        } catch (UnsupportedOperationException minimalStage) {
            return; // the release logs the loss
        }
    }

    private static void release(Lease lease) {
        LeaseLostException loss = lease.end();
        if (loss != null) {
            Log.warn(loss.getMessage());
        }
    }
}
