import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import fencepost.BusyException;
import fencepost.Fencepost;
import fencepost.FencepostLock;
import fencepost.InvalidRequestException;
import fencepost.Lease;
import fencepost.LeaseLostException;
import fencepost.Options;
import fencepost.Several;
import fencepost.Work;
import java.lang.reflect.Method;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CyclicBarrier;
import org.junit.jupiter.api.Test;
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

/** Which locks the client refuses or keeps inside a transaction of Spring. */
final class OpenTransactionChecks extends SpringApplication {
    private static final Options TRY = Options.tryOnce();

    @Autowired Fencepost locks;
    @Autowired PlatformTransactionManager manager;
    @Autowired TransactionTemplate transactions;
    @Autowired JdbcTemplate db;
    @Autowired Accounts accounts;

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

    @Test
    void refusals() throws Exception {
        try (Lease a = locks.lock("a", TRY); Lease key = locks.lock("once/key", TRY)) { // so nothing may be asked for
            isRefused(() -> locks.withLock("a", TRY, lease -> write()));
            isRefused(() -> locks.once("key", Integer.class, TRY, lease -> write()));
        }
        isRefused(() -> locks.withLock("pool", TRY.permits(1, 1), lease -> write()));
        isRefused(() -> locks.withLock("pool", TRY.permits(4, 4), lease -> write()));
        assertEquals(0, writes());
        assertEquals("[]", Processes.cli("--json ls").strip());
    }

    @Test
    void earlyReleases() throws Exception {
        List<Callable<AutoCloseable>> forms = List.of(
                () -> locks.lock("a", TRY),
                () -> locks.lock("a", TRY.checkManually()),
                () -> locks.several(List.of("a", "b"), TRY),
                () -> locks.several(List.of("a", "b"), TRY.shared()),
                () -> enter(TRY));
        for (Callable<AutoCloseable> form : forms) {
            inTransaction(() -> {
                writeUnder(form.call());
                writeUnder(form.call());
                Callbacks.beforeCommit(() -> assertTrue(isHeld("a"), "the lock has ended before the commit"));
            });
            assertTrue(!isHeld("a") && !isHeld("b"), "a lock has stayed behind");
        }
        inTransaction(() -> Callbacks.beforeCommit(() -> {
            inTransaction(() -> writeUnder(enter(TRY)));
            assertTrue(isHeld("a"), "the lock of a callback has ended before the commit");
        }));
        assertThrows(ArithmeticException.class, () -> inTransaction(() -> {
            writeUnder(enter(TRY));
            throw new ArithmeticException("the work's own error");
        }));
        assertEquals(2 * forms.size() + 1, writes());
        assertEquals("[]", Processes.cli("--json ls").strip());

        Shop.together(4, user -> {
            for (int turn = 0; turn < 5; turn++) {
                inTransaction(() -> {
                    try (Lease lease = locks.lock("accounts/1", Options.waitForever())) {
                        accounts.debit(1, 1);
                    }
                    Thread.sleep(20);
                });
            }
        });
        assertEquals(80, db.queryForObject("SELECT balance FROM accounts WHERE id = 1", Integer.class));
    }

    @Test
    void takenBefore() throws Exception {
        List<Callable<AutoCloseable>> forms =
                List.of(() -> locks.lock("a", TRY), () -> locks.several(List.of("a", "b"), TRY), () -> enter(TRY));
        for (Callable<AutoCloseable> form : forms) {
            AutoCloseable lock = form.call();
            inTransaction(() -> {
                writeUnder(lock);
                assertTrue(isHeld("a"), "the lock has ended before the commit");
                writeUnder(form.call());
                Callbacks.beforeCommit(() -> assertTrue(isHeld("a"), "the lock has ended after its second use"));
            });
            assertTrue(!isHeld("a") && !isHeld("b"), "a lock has stayed behind");
        }

        Lease handedOver = locks.lock("a", TRY);
        Threads.onAnotherThread(() -> inTransaction(() -> {
            writeUnder(handedOver);
            assertTrue(isHeld("a"), "the lock of another thread has ended before the commit");
        })).get();

        Lease late = locks.lock("a", TRY);
        List<Boolean> wasHeld = new ArrayList<>(); // Spring only logs the errors of beforeCompletion
        inTransaction(() -> {
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronizationAdapter() {
                @Override
                public void beforeCompletion() {
                    late.close();
                    Callbacks.unchecked(() -> wasHeld.add(isHeld("a")));
                }
            });
        });
        assertEquals(List.of(true), wasHeld);

        Lease exempt = locks.lock("a", TRY.inTransaction());
        inTransaction(() -> {
            exempt.close();
            assertFalse(isHeld("a"), "the lock is kept");
        });

        Lease lost = locks.lock("a", TRY.ttl(Duration.ofSeconds(2)));
        assertThrows(LeaseLostException.class, () -> inTransaction(() -> {
            writeUnder(lost);
            Processes.cli("break a");
            Thread.sleep(2000);
        }));
        assertEquals(2 * forms.size() + 1, writes());
    }

    @Test
    void keptLocks() throws Exception {
        // A loss after the block stops the commit, but interrupts nothing.
        assertThrows(LeaseLostException.class, () -> inTransaction(() -> {
            writeUnder(locks.lock("a", TRY.ttl(Duration.ofSeconds(2))));
            Processes.cli("break a");
            Thread.sleep(2000);
        }));
        assertEquals(0, writes());

        inTransaction(() -> {
            writeUnder(locks.lock("a", TRY.shared()));
            assertThrows(InvalidRequestException.class, () -> locks.lock("a", Options.waitForever()));
        });

        // After the commit, a callback can take the lock again.
        inTransaction(() -> {
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronizationAdapter() {
                @Override
                public void afterCommit() {
                    Callbacks.unchecked(() -> locks.withLock("a", TRY, lease -> null));
                }
            });
            writeUnder(locks.lock("a", TRY));
        });

        // Only the wait in descending order gives up.
        CyclicBarrier bothKeepOne = new CyclicBarrier(2);
        Shop.together(2, user -> inTransaction(() -> {
            locks.lock("pair/" + user, TRY).close();
            bothKeepOne.await();
            Threads.Step takeOther = () -> locks.lock("pair/" + (3 - user), Options.waitForever()).close();
            if (user == 1) {
                takeOther.run();
            } else {
                String message = assertThrows(BusyException.class, takeOther::run).getMessage();
                assertTrue(message.contains("deadlock"), "no advice");
            }
        }));
        assertEquals("[]", Processes.cli("--json ls").strip());
    }

    @Test
    void newTransactions() throws Exception {
        Callbacks.afterCommitOf(transactions, this::refuseInNewTransactions);
        assertEquals(0, writes());
        assertEquals("not stored yet", locks.once("key", String.class, TRY, lease -> "not stored yet"));
    }

    @Test
    void newTransactionsInTest() throws Exception {
        inManagedTest(this::refuseInNewTransactions);
        assertEquals(0, writes());
    }

    @Test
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
            Threads.onAnotherThread(() -> inTransaction(handedOver::close)).get();
        });

        inTransaction(() -> {
            Options oneOfFour = TRY.permits(1, 4);
            locks.withLock("provider", oneOfFour, lease -> 0);
            locks.lock("provider", oneOfFour).close();
            assertFalse(isHeld("provider"), "the permit is kept");
        });

        inCallbacksAfterTheCommit();
        inManagedTest(() -> useEachCall(TRY));
        inManagedTest(() -> {
            TestTransaction.flagForCommit();
            inTransaction(() -> useEachCall(TRY));
        });
        assertEquals(1, writes());
    }

    private void refuseInNewTransactions() throws Exception {
        TransactionTemplate fresh = new TransactionTemplate();
        fresh.setTransactionManager(manager);
        fresh.setPropagationBehavior(Propagation.REQUIRES_NEW.value());
        Work<Integer, RuntimeException> never = lease -> {
            throw new AssertionError("the refusal must come before the work");
        };
        Threads.Step withLock = () -> locks.withLock("a", TRY, never);
        Threads.Step once = () -> locks.once("key", Integer.class, TRY, never);

        for (Threads.Step work : List.of(withLock, once)) {
            failsWithAdvice(() -> fresh.executeWithoutResult(transaction -> Callbacks.unchecked(work)));
            TransactionStatus byHand = manager.getTransaction(fresh);
            failsWithAdvice(work);
            manager.rollback(byHand);
        }
        fresh.executeWithoutResult(transaction -> Callbacks.unchecked(() -> {
            locks.lock("a", TRY).close();
            assertTrue(isHeld("a"), "the lock has ended before the commit");
        }));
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
        assertEquals(List.of("afterCommit", "afterCompletion"), ended);
    }

    private void inManagedTest(Threads.Step body) throws Exception {
        SameManager.manager = manager;
        TestContextManager tests = new TestContextManager(UsersTest.class);
        UsersTest test = new UsersTest();
        Method method = UsersTest.class.getDeclaredMethod("test");
        tests.beforeTestMethod(test, method);
        assertTrue(TransactionSynchronizationManager.isActualTransactionActive(), "the test has no transaction");
        body.run();
        tests.afterTestMethod(test, method, null);
    }

    private void useEachCall(Options options) throws Exception {
        locks.withLock("a", options, lease -> 0);
        locks.once("key", Integer.class, options, lease -> 0);
        locks.lock("a", options).close();
        locks.several(List.of("a", "b"), options).close();
        enter(options).close();
        assertFalse(isHeld("a"), "the lock is kept");
    }

    private void isRefused(Threads.Step work) {
        failsWithAdvice(() -> inTransaction(work));
    }

    private static void failsWithAdvice(Threads.Step call) {
        String message = assertThrows(InvalidRequestException.class, call::run).getMessage();
        assertTrue(message.contains("before Spring") && message.contains(".inTransaction()"), message);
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

    private boolean isHeld(String name) throws InterruptedException {
        return !locks.holders(name).isEmpty();
    }

    private int write() {
        return db.update("INSERT INTO cleaned VALUES (1)");
    }

    private int writes() {
        return db.queryForObject("SELECT count(*) FROM cleaned", Integer.class);
    }

    private void inTransaction(Threads.Step work) {
        transactions.executeWithoutResult(transaction -> Callbacks.unchecked(work));
    }
}
