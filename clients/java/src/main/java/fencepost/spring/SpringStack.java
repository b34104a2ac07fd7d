package fencepost.spring;

import fencepost.jdbc.Framework;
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
            "org.springframework.transaction.support.TransactionTemplate.execute");

    private SpringStack() {}

    static boolean isInAfterCommit(Framework.Client client) {
        return isCalledBy(client, "invokeAfterCommit");
    }

    static boolean isInBeforeCompletion(Framework.Client client) {
        return isCalledBy(client, "triggerBeforeCompletion");
    }

    /** It overlooks a newer transaction that the program has begun by hand, with {@code getTransaction}. */
    private static boolean isCalledBy(Framework.Client client, String method) {
        return StackWalker.getInstance().walk(frames -> frames
                .takeWhile(frame -> !BOUNDARIES.contains(frame.getClassName() + "." + frame.getMethodName()))
                .takeWhile(frame -> !client.runsTransaction(frame))
                .anyMatch(frame -> frame.getClassName().equals(CALLBACKS) && frame.getMethodName().equals(method)));
    }
}
