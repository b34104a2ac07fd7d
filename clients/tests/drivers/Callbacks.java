import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.ArrayList;
import java.util.List;
import org.springframework.transaction.support.TransactionSynchronizationAdapter;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Runs the steps of a check in the callbacks of Spring's transactions. */
final class Callbacks {
    private Callbacks() {}

    /** Adds a callback to the open transaction. */
    static void beforeCommit(Threads.Step step) {
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronizationAdapter() {
            @Override
            public void beforeCommit(boolean isReadOnly) {
                unchecked(step);
            }
        });
    }

    /**
     * Commits a transaction, and runs the step twice: in afterCommit, and in afterCompletion, as Spring does with a
     * {@code @TransactionalEventListener}.
     */
    static void afterCommitOf(TransactionTemplate transactions, Threads.Step step) {
        List<String> ended = new ArrayList<>(); // Spring only logs the errors of afterCompletion
        transactions.executeWithoutResult(transaction -> {
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronizationAdapter() {
                @Override
                public void afterCommit() {
                    unchecked(step);
                    ended.add("afterCommit");
                }

                @Override
                public void afterCompletion(int status) {
                    unchecked(step);
                    ended.add("afterCompletion");
                }
            });
        });
        assertEquals(List.of("afterCommit", "afterCompletion"), ended);
    }

    static void unchecked(Threads.Step step) {
        try {
            step.run();
        } catch (Exception error) {
            throw error instanceof RuntimeException unchecked ? unchecked : new IllegalStateException(error);
        }
    }
}
