import static java.util.Map.entry;
import static org.junit.jupiter.api.Assertions.assertEquals;

import com.fasterxml.jackson.annotation.JsonIgnore;
import com.fasterxml.jackson.annotation.JsonProperty;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.google.gson.Gson;
import com.google.gson.annotations.SerializedName;
import fencepost.FencedRow;
import fencepost.Fencepost;
import fencepost.FencepostException;
import fencepost.OnceKeys;
import fencepost.Options;
import fencepost.SpringTransactions;
import fencepost.TransactionLock;
import java.io.IOException;
import java.math.BigDecimal;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.function.Function;
import java.util.function.UnaryOperator;
import org.junit.jupiter.api.Test;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.vendor.EclipseLinkJpaVendorAdapter;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalEventListener;
import org.springframework.transaction.event.TransactionalEventListenerFactory;
import org.springframework.transaction.support.DefaultTransactionDefinition;

/**
 * Runs each program of one table in a plain transaction, and then under each of our calls, and compares all that its
 * user could see: the response or exception, the interrupt flag, what the hooks have heard, and the rows.
 */
final class OrdinaryPrograms extends OrmChecks {
    private static final Options NOW = Options.tryOnce();
    private static final ThreadLocal<String> TENANT = new ThreadLocal<>();
    private static final List<String> HEARD = Customers.HEARD;
    private static final List<String> CALLS = List.of("withLock", "once", "transactionOnce", "fenced", "lock");
    private static final Receipt RECEIPT = new Receipt((1L << 53) + 1, new BigDecimal("12.50"), null, "s3cret");

    private final JdbcTemplate db = new JdbcTemplate(pool);
    private final AnnotationConfigApplicationContext context =
            new AnnotationConfigApplicationContext(TransactionalEventListenerFactory.class, Listeners.class);
    private Fencepost client = locks;
    private OnceKeys keys = new OnceKeys();
    private Function<Receipt, String> respond;

    private final Map<String, Threads.Step> programs = Map.ofEntries(
            entry("writes with a template", () -> db.update("UPDATE customers SET status = 'paid'")),
            entry("changes an entity", () -> customer().status = "paid"),
            entry("adds to a lazy list", () -> customer().buy("ink")),
            entry("removes an orphan", () -> customer().purchases.clear()),
            entry("cascades to a new entity", () -> customer().favourite = Customers.card("visa")),
            entry("queries its own change", () -> {
                customer().status = "paid";
                HEARD.add("" + entities.createQuery("SELECT c.status FROM customers c").getSingleResult());
            }),
            entry("publishes an event", () -> context.publishEvent(new Ordered())),
            entry("publishes an event, and fails", () -> {
                context.publishEvent(new Ordered());
                throw new IllegalStateException("declined");
            }),
            entry("registers a callback", () -> Callbacks.record("callback", HEARD)),
            entry("registers a callback, and fails", () -> {
                Callbacks.record("callback", HEARD);
                throw new IllegalStateException("declined");
            }),
            entry("writes in beforeCommit", () -> Callbacks.beforeCommit(() -> customer().status = "paid")),
            entry("fails in beforeCommit", () -> Callbacks.beforeCommit(() -> Integer.parseInt("declined"))),
            entry("commits a new transaction, and fails", () -> {
                inTransaction(TransactionDefinition.PROPAGATION_REQUIRES_NEW, () -> customer().status = "audited");
                throw new IllegalStateException("declined");
            }),
            entry("throws a checked exception", () -> {
                db.update("UPDATE customers SET status = 'paid'");
                throw new IOException("declined");
            }),
            entry("throws an error", () -> {
                throw new StackOverflowError("deep");
            }),
            entry("lets a statement fail", () -> db.update("INSERT INTO customers VALUES (1)")),
            entry("uses a thread local", () -> TENANT.set(TENANT.get() + " and bob")),
            entry("changes an entity before a listener", () -> {
                customer().status = "paid";
                Callbacks.beforeCommit(() -> HEARD.add("listener"));
            }),
            entry("returns despite an interrupt", () -> {
                db.update("UPDATE customers SET status = 'paid'");
                Callbacks.beforeCommit(() -> HEARD.add("interrupted: " + Thread.currentThread().isInterrupted()));
                Thread.currentThread().interrupt();
            }),
            entry("ends at an interrupt", () -> {
                Thread.currentThread().interrupt();
                Thread.sleep(60_000);
            }));

    /** The manual lists these. Each turns the plain outcome into the one that the call must have. */
    private final Map<String, UnaryOperator<String>> intendedDifferences = Map.of(
            "once: returns despite an interrupt", plain -> plain.replaceAll("retry: .*", "retry: not-kept"),
            "transactionOnce: changes an entity before a listener",
            plain -> plain.replace("listener, updating paid, updated paid", "updating paid, updated paid, listener"),
            "transactionOnce: ends at an interrupt",
            plain -> plain.replaceAll("threw .*; interrupted: false", "threw interrupted; interrupted: true"));

    record Ordered() {}

    record Receipt(long id, @SerializedName("sum") @JsonProperty("sum") BigDecimal total, String coupon,
            @JsonIgnore String token) {}

    static class Listeners {
        @TransactionalEventListener(phase = TransactionPhase.BEFORE_COMMIT)
        public void beforeCommit(Ordered event) {
            HEARD.add("before the commit");
        }

        @TransactionalEventListener
        public void afterCommit(Ordered event) {
            HEARD.add("after the commit, with " + Customers.rows());
        }

        @TransactionalEventListener(phase = TransactionPhase.AFTER_ROLLBACK)
        public void afterRollback(Ordered event) {
            HEARD.add("after the rollback");
        }
    }

    OrdinaryPrograms() throws Exception {
        Customers.createTables();
        keys.createOnceTable(pool);
        entityClasses.addAll(Customers.CLASSES);
    }

    @Test
    void withHibernateAndJackson() throws Exception {
        useHibernate();
        ObjectMapper jackson = new ObjectMapper();
        respond = receipt -> jackson.valueToTree(receipt).toString();
        client = Fencepost.builder("memory:programs").jackson(jackson).open();
        keys = keys.jackson(jackson);
        compareAll();
    }

    @Test
    void withEclipseLinkAndGson() throws Exception {
        useJpa(new EclipseLinkJpaVendorAdapter(), Map.of("eclipselink.weaving", "false",
                "eclipselink.cache.shared.default", "false", "eclipselink.logging.level", "OFF"));
        respond = new Gson()::toJson;
        compareAll();
    }

    private void compareAll() throws Exception {
        List<String> faults = new ArrayList<>();
        for (String name : programs.keySet()) {
            String plain = outcomeOf("plain", programs.get(name));
            for (String call : CALLS) {
                String outcome = outcomeOf(call, programs.get(name));
                if (!outcome.equals(intendedDifferences.getOrDefault(call + ": " + name, same -> same).apply(plain))) {
                    faults.add(call + ": " + name + "\n  without: " + plain + "\n  with:    " + outcome);
                }
            }
        }
        assertEquals("", String.join("\n", faults));
    }

    private String outcomeOf(String call, Threads.Step program) throws Exception {
        Customers.reset();
        TENANT.set("ann");
        String key = UUID.randomUUID().toString();
        Receipt first = null;
        String ending;
        try {
            first = run(call, key, () -> {
                program.run();
                return RECEIPT;
            });
            ending = first == RECEIPT ? "returned its own object" : "returned " + first;
        } catch (FencepostException error) {
            ending = "threw " + error.code();
        } catch (Exception | Error error) {
            ending = "threw " + error.toString().lines().findFirst().orElseThrow();
        }
        String outcome = ending + "; interrupted: " + Thread.interrupted() + "; " + TENANT.get() + "; " + HEARD + "; "
                + Customers.rows();
        return first == null ? outcome : outcome + "; retry: " + retry(call, key);
    }

    /** Without a key, a retry runs the work again, which gives the same response here. */
    private String retry(String call, String key) throws Exception {
        boolean hasKey = call.equals("once") || call.equals("transactionOnce");
        try {
            Receipt receipt = hasKey ? run(call, key, () -> null) : RECEIPT;
            return respond.apply(receipt);
        } catch (FencepostException error) {
            return error.code();
        }
    }

    private Receipt run(String call, String key, Callable<Receipt> work) throws Exception {
        // The row is missing, so fenced also has to ask the store before the commit.
        List<FencedRow> rows = List.of(Shop.order(1), Shop.order(101).missingOk());
        return switch (call) {
            case "withLock" -> client.withLock("a", NOW, lease -> inTransaction(work));
            case "once" -> client.once(key, Receipt.class, NOW, lease -> inTransaction(work));
            case "transactionOnce" ->
                inTransaction(() -> keys.transactionOnce(pool, key, Receipt.class, NOW, own -> work.call()));
            case "fenced" -> locks.fenced(SpringTransactions.of(manager), rows, NOW, own -> work.call());
            case "lock" -> inTransaction(() -> {
                TransactionLock.of("a").take(pool, NOW);
                return work.call();
            });
            default -> inTransaction(work);
        };
    }

    private <T> T inTransaction(Callable<T> work) throws Exception {
        return inTransaction(TransactionDefinition.PROPAGATION_REQUIRED, work);
    }

    /** Like a method with {@code @Transactional(rollbackFor = Exception.class)}. */
    private <T> T inTransaction(int propagation, Callable<T> work) throws Exception {
        TransactionStatus status = manager.getTransaction(new DefaultTransactionDefinition(propagation));
        T result;
        try {
            result = work.call();
        } catch (Exception | Error error) {
            manager.rollback(status);
            throw error;
        }
        manager.commit(status);
        return result;
    }

    private Customers.Customer customer() {
        return entities.find(Customers.Customer.class, 1L);
    }
}
