import fencepost.Fencepost;
import fencepost.FencepostLock;
import fencepost.InvalidRequestException;
import fencepost.Lease;
import fencepost.Options;
import fencepost.Several;
import java.io.IOException;
import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.List;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.context.ApplicationContextInitializer;
import org.springframework.context.support.GenericApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.test.context.ContextConfiguration;
import org.springframework.test.context.TestContextManager;
import org.springframework.test.context.TestExecutionListeners;
import org.springframework.test.context.transaction.TestTransaction;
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
    @ContextConfiguration(initializers = SameManager.class)
    @TestExecutionListeners(TransactionalTestExecutionListener.class)
    static final class UsersTest {
        public void test() {}
    }

    /** With a manager of its own, the test would have a transaction that the checks don't join. */
    static final class SameManager implements ApplicationContextInitializer<GenericApplicationContext> {
        static PlatformTransactionManager manager;

        @Override
        public void initialize(GenericApplicationContext context) {
            context.getBeanFactory().registerSingleton("transactionManager", manager);
        }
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
        isRefused(() -> Callbacks.beforeCommit(locks.lock("a", TRY)::close));
        isRefused(() -> Callbacks.beforeCommit(() -> inTransaction(() -> writeUnder(enter(TRY)))));
        Check.equal(writes(), 0);
        Check.equal(Check.cli("--json ls").strip(), "[]");
    }

    void caughtRefusals() throws Exception {
        isRefused(() -> {
            try {
                writeUnder(enter(TRY));
            } catch (RuntimeException ignored) {
                // The method goes on, so Spring commits.
            }
        });
        isRefused(() -> Check.fails(IOException.class, () -> {
            try (Lease lease = locks.lock("a", TRY)) {
                write();
                throw new IOException("@Transactional commits after a checked exception");
            }
        }));

        Check.fails(ArithmeticException.class, () -> inTransaction(() -> {
            AutoCloseable lock = enter(TRY);
            try {
                throw new ArithmeticException("the work's own error");
            } finally {
                lock.close();
            }
        }));
        Check.equal(writes(), 0);
    }

    void newTransactions() throws Exception {
        Callbacks.afterCommitOf(transactions, this::refuseInNewTransactions);
        Check.equal(writes(), 0);
        Check.equal(locks.once("key", String.class, TRY, lease -> "not stored yet"), "not stored yet");
    }

    void newTransactionsInTest() throws Exception {
        inManagedTest(this::refuseInNewTransactions);
        Check.equal(writes(), 0);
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
        inManagedTest(() -> useEachCall(TRY));
        inManagedTest(() -> {
            TestTransaction.flagForCommit();
            inTransaction(() -> useEachCall(TRY));
        });
        Check.equal(writes(), 1);
    }

    private void refuseInNewTransactions() throws Exception {
        TransactionTemplate fresh = new TransactionTemplate();
        fresh.setTransactionManager(manager);
        fresh.setPropagationBehavior(Propagation.REQUIRES_NEW.value());
        Check.Step withLock = () -> locks.withLock("a", TRY, lease -> write());
        Check.Step lease = () -> writeUnder(locks.lock("a", TRY));
        Check.Step once = () -> locks.once("key", Integer.class, TRY, key -> write());

        for (Check.Step work : List.of(withLock, lease, once)) {
            failsWithAdvice(() -> fresh.executeWithoutResult(transaction -> Callbacks.unchecked(work)));
        }
        for (Check.Step work : List.of(withLock, lease)) {
            TransactionStatus byHand = manager.getTransaction(fresh);
            failsWithAdvice(() -> {
                work.run();
                manager.commit(byHand);
            });
            if (!byHand.isCompleted()) {
                manager.rollback(byHand);
            }
        }
        locks.withLock("a", TRY, around -> fresh.execute(transaction -> 0));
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
                    Callbacks.unchecked(() -> useEachCall(TRY));
                    ended.add("afterCommit");
                }

                @Override
                public void afterCompletion(int status) {
                    Callbacks.unchecked(() -> useEachCall(TRY));
                    ended.add("afterCompletion");
                }
            });
        });
        Check.equal(ended, List.of("afterCommit", "afterCompletion"));
    }

    private void inManagedTest(Check.Step body) throws Exception {
        SameManager.manager = manager;
        TestContextManager tests = new TestContextManager(UsersTest.class);
        UsersTest test = new UsersTest();
        Method method = UsersTest.class.getDeclaredMethod("test");
        tests.beforeTestMethod(test, method);
        Check.that(TransactionSynchronizationManager.isActualTransactionActive(), "the test has no transaction");
        body.run();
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
        failsWithAdvice(() -> inTransaction(work));
    }

    private static void failsWithAdvice(Check.Step call) {
        String message = Check.fails(InvalidRequestException.class, call).getMessage();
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
        transactions.executeWithoutResult(transaction -> Callbacks.unchecked(work));
    }
}
