import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.ArrayList;
import java.util.List;
import org.springframework.transaction.support.TransactionSynchronization;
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

    /** Adds a callback that notes each event. Like those that an IDE writes, it implements every method. */
    static void record(String name, List<String> events) {
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void suspend() {}

            @Override
            public void resume() {}

            @Override
            public void flush() {}

            @Override
            public void beforeCommit(boolean isReadOnly) {
                events.add(name + " beforeCommit");
            }

            @Override
            public void beforeCompletion() {
                events.add(name + " beforeCompletion");
            }

            @Override
            public void afterCommit() {
                events.add(name + " afterCommit");
            }

            @Override
            public void afterCompletion(int status) {
                events.add(name + (status == STATUS_COMMITTED ? " committed" : " rolled back"));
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
