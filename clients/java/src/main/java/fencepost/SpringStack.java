package fencepost;

import java.util.Set;

/**
 * Reads from the stack which of Spring's callbacks this thread is in. Spring has no method for that, and calls a
 * transaction active until its last callback has returned.
 */
final class SpringStack {
    private static final String CALLBACKS = "org.springframework.transaction.support.TransactionSynchronizationUtils";
    /** These run work in a transaction, so any frame beyond theirs can be about an older one. */
    private static final Set<String> BOUNDARIES = Set.of(
            "org.springframework.transaction.interceptor.TransactionAspectSupport.invokeWithinTransaction",
            "org.springframework.transaction.support.TransactionTemplate.execute",
            FencedCall.class.getName() + ".commit");

    private SpringStack() {}

    static boolean isInAfterCommit() {
        return isCalledBy(CALLBACKS, "invokeAfterCommit");
    }

    /** Whether the thread is in a callback that comes too late to stop the commit. */
    static boolean isCompleting() {
        return isCalledBy(CALLBACKS, "triggerBeforeCompletion") || isInAfterCommit();
    }

    /** It overlooks a newer transaction that the program has begun by hand, with {@code getTransaction}. */
    private static boolean isCalledBy(String type, String method) {
        return StackWalker.getInstance().walk(frames -> frames
                .takeWhile(frame -> !BOUNDARIES.contains(frame.getClassName() + "." + frame.getMethodName()))
                .anyMatch(frame -> frame.getClassName().equals(type) && frame.getMethodName().equals(method)));
    }
}
