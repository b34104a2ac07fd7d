import fencepost.Fencepost;
import fencepost.FencepostLock;
import fencepost.InvalidRequestException;
import fencepost.Lease;
import fencepost.Options;
import fencepost.Several;
import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.List;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.test.context.ContextConfiguration;
import org.springframework.test.context.TestContextManager;
import org.springframework.test.context.TestExecutionListeners;
import org.springframework.test.context.transaction.TransactionalTestExecutionListener;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.DefaultTransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronizationAdapter;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Which locks the client refuses inside a transaction of Spring. {@link SpringChecks} loads this bean. */
final class OpenTransactionChecks {
    private static final Options TRY = Options.tryOnce();

    @Autowired Fencepost locks;
    @Autowired PlatformTransactionManager manager;
    @Autowired TransactionTemplate transactions;
    @Autowired JdbcTemplate db;

    @Transactional
    @ContextConfiguration(classes = Database.class)
    @TestExecutionListeners(TransactionalTestExecutionListener.class)
    static final class UsersTest {
        public void test() {}
    }

    void refusals() throws Exception {
        try (Lease a = locks.lock("a", TRY); Lease key = locks.lock("once/key", TRY)) { // so nothing may be asked for
            isRefused(() -> locks.withLock("a", TRY, lease -> write()));
            isRefused(() -> locks.once("key", Integer.class, TRY, lease -> write()));
        }
        isRefused(() -> writeUnder(locks.lock("a", TRY)));
        isRefused(() -> writeUnder(locks.lock("a", TRY.checkManually())));
        isRefused(() -> writeUnder(locks.several(List.of("a", "b"), TRY)));
        isRefused(() -> writeUnder(locks.several(List.of("a", "b"), TRY.shared())));
        isRefused(() -> writeUnder(enter(TRY)));
        Check.equal(writes(), 0);
        Check.equal(Check.cli("--json ls").strip(), "[]");
    }

    void rightUses() throws Exception {
        inTransaction(() -> useEachCall(TRY.inTransaction()));

        DefaultTransactionDefinition readOnly = new DefaultTransactionDefinition();
        readOnly.setReadOnly(true);
        TransactionStatus reading = manager.getTransaction(readOnly);
        useEachCall(TRY);
        manager.commit(reading);

        DefaultTransactionDefinition never = new DefaultTransactionDefinition(Propagation.NEVER.value());
        TransactionStatus empty = manager.getTransaction(never);
        try (AutoCloseable outer = enter(TRY); Several both = locks.several(List.of("b", "c"), TRY)) {
            inTransaction(() -> writeUnder(enter(TRY)));
        }
        manager.commit(empty);

        List<Lease> kept = new ArrayList<>();
        inTransaction(() -> kept.add(locks.lock("a", TRY)));
        inTransaction(() -> kept.get(0).close());
        inTransaction(() -> {
            Lease handedOver = locks.lock("a", TRY);
            Check.onAnotherThread(() -> inTransaction(handedOver::close)).get();
        });

        inCallbacksAfterTheCommit();
        inManagedTest();
        Check.equal(writes(), 1);
    }

    /** Spring calls the transaction active during these, and {@code @TransactionalEventListener} runs in one. */
    private void inCallbacksAfterTheCommit() {
        List<String> ended = new ArrayList<>(); // Spring only logs the errors of afterCompletion
        inTransaction(() -> {
            Lease untilCommit = locks.lock("c", TRY);
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronizationAdapter() {
                @Override
                public void afterCommit() {
                    untilCommit.close();
                    unchecked(() -> useEachCall(TRY));
                    ended.add("afterCommit");
                }

                @Override
                public void afterCompletion(int status) {
                    unchecked(() -> useEachCall(TRY));
                    ended.add("afterCompletion");
                }
            });
        });
        Check.equal(ended, List.of("afterCommit", "afterCompletion"));
    }

    private void inManagedTest() throws Exception {
        TestContextManager tests = new TestContextManager(UsersTest.class);
        UsersTest test = new UsersTest();
        Method method = UsersTest.class.getDeclaredMethod("test");
        tests.beforeTestMethod(test, method);
        Check.that(TransactionSynchronizationManager.isActualTransactionActive(), "the test has no transaction");
        useEachCall(TRY);
        tests.afterTestMethod(test, method, null);
    }

    private void useEachCall(Options options) throws Exception {
        locks.withLock("a", options, lease -> 0);
        locks.once("key", Integer.class, options, lease -> 0);
        locks.lock("a", options).close();
        locks.several(List.of("a", "b"), options).close();
        enter(options).close();
    }

    private void isRefused(Check.Step work) {
        String message = Check.fails(InvalidRequestException.class, () -> inTransaction(work)).getMessage();
        Check.that(message.contains("before Spring") && message.contains(".inTransaction()"), message);
    }

    private AutoCloseable enter(Options options) {
        FencepostLock lock = locks.reentrant("a", options);
        lock.lock();
        return lock::unlock;
    }

    private void writeUnder(AutoCloseable lock) throws Exception {
        try (lock) {
            write();
        }
    }

    private int write() {
        return db.update("INSERT INTO cleaned VALUES (1)");
    }

    private int writes() {
        return db.queryForObject("SELECT count(*) FROM cleaned", Integer.class);
    }

    private void inTransaction(Check.Step work) {
        transactions.executeWithoutResult(transaction -> unchecked(work));
    }

    private static void unchecked(Check.Step step) {
        try {
            step.run();
        } catch (Exception error) {
            throw error instanceof RuntimeException unchecked ? unchecked : new IllegalStateException(error);
        }
    }
}
