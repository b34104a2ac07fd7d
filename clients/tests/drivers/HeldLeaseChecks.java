import com.zaxxer.hikari.HikariDataSource;
import fencepost.BusyException;
import fencepost.FencedRow;
import fencepost.FencedWork;
import fencepost.Fencepost;
import fencepost.FencepostException;
import fencepost.InvalidRequestException;
import fencepost.Job;
import fencepost.Leadership;
import fencepost.Lease;
import fencepost.Options;
import fencepost.Several;
import fencepost.StaleException;
import java.sql.Connection;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import javax.sql.DataSource;

/** Calls of fenced under a lease that the caller already holds. */
final class HeldLeaseChecks {
    private static final List<FencedRow> FIRST = List.of(Shop.order(1));
    private static final FencedWork<Object, RuntimeException> NO_WORK = db -> {
        throw new AssertionError("the work has run");
    };

    private final Fencepost locks;
    private final HikariDataSource pool = Shop.pool(Shop.URL, 2);

    private HeldLeaseChecks(Fencepost locks) {
        this.locks = locks;
        Shop.createOrders("orders/{id}");
    }

    public static void main(String[] args) throws ReflectiveOperationException {
        Check.runMethod(HeldLeaseChecks::new, args);
    }

    void holders() throws Exception {
        try (Several both = locks.several(List.of("orders/1", "orders/2"), Shop.WAIT)) {
            List<FencedRow> rows = List.of(Shop.order(2), Shop.order(1));
            locks.fenced(pool, rows, Shop.WAIT.lease(both), db -> Shop.addOne(db, 1) + Shop.addOne(db, 2));
            Check.equal(Shop.send("SELECT fence FROM orders WHERE id = 2"), Long.toString(both.fence("orders/2")));
            Check.equal(locks.holders("orders/1").size(), 1);
        }
        CompletableFuture<Object> done = new CompletableFuture<>();
        try (Job job = locks.schedule("orders/1", "* * * * * *", run -> done.complete(done.isDone() || addOne(run)))) {
            done.get();
        }
        Check.equal(List.of(Shop.total(1), Shop.total(2)), List.of(2, 1));
    }

    /** With so long a TTL, the first leader doesn't learn of its loss. */
    void deposedLeader() throws Exception {
        Leadership first = locks.campaign("orders/1", "first", Shop.WAIT.ttl(Duration.ofHours(1)).onLoss(loss -> {}));
        StaleException duringWork = Check.fails(StaleException.class, () -> {
            locks.fenced(pool, FIRST, Shop.WAIT.lease(first), db -> {
                Check.cli("break orders/1");
                Check.onAnotherThread(() -> {
                    try (Leadership second = locks.campaign("orders/1", "second", Shop.WAIT)) {
                        addOne(second);
                    }
                }).get();
                return Shop.addOne(db, 1);
            });
        });
        Check.that(!duringWork.getMessage().contains("repeat"), duringWork.getMessage());

        Check.Step again = () -> locks.fenced(pool, FIRST, Shop.WAIT.lease(first), NO_WORK);
        Check.equal(Check.fails(StaleException.class, again).code(), "stale");
        Check.equal(Shop.total(1), 1);
    }

    /** Through one pool, the calls wait in the client, and through two, in the database. */
    void overlaps() throws Exception {
        List<DataSource> pools = List.of(pool, Shop.pool(Shop.URL, 2));
        try (Lease lease = locks.lock("orders/1", Shop.WAIT)) {
            Shop.together(6, user -> {
                for (int turn = 0; turn < 10; turn++) {
                    locks.fenced(pools.get(user % 2), FIRST, Shop.WAIT.lease(lease), db -> Shop.addOne(db, 1));
                }
            });
            Check.equal(Shop.total(1), 60);

            locks.fenced(pool, FIRST, Shop.WAIT.lease(lease), db -> {
                Shop.together(2, user -> Check.equal(Check.fails(BusyException.class, () -> {
                    locks.fenced(pools.get(user % 2), FIRST, Options.tryOnce().lease(lease), NO_WORK);
                }).lock(), "orders/1"));
                return null;
            });
        }
    }

    void refusals() throws Exception {
        try (Lease lease = locks.lock("orders/1", Shop.WAIT)) {
            Options under = Shop.WAIT.lease(lease);
            for (DataSource inner : List.of(pool, Shop.pool(Shop.URL, 1))) {
                refuses("is inside another one", () -> {
                    locks.fenced(pool, FIRST, under, db -> locks.fenced(inner, FIRST, under, NO_WORK));
                });
            }
            refuses("is that of orders/1", () -> locks.fenced(pool, List.of(Shop.order(2)), under, NO_WORK));
            refuses("takes no lock", () -> locks.fenced(pool, FIRST, under.ttl(Duration.ofMinutes(1)), NO_WORK));
            refuses("only fenced", () -> locks.lock("other", under));
            refuses("only fenced", () -> locks.several(List.of("a", "b"), Shop.WAIT.setup(db -> {})));
            addOne(lease);
            lease.close();
            Check.fails(StaleException.class, () -> locks.fenced(pool, FIRST, under, NO_WORK));
        }
        for (Options together : List.of(Shop.WAIT.shared(), Shop.WAIT.permits(1, 2))) {
            try (Lease lease = locks.lock("orders/1", together)) {
                refuses("reader or permit", () -> addOne(lease));
            }
            try (Several both = locks.several(List.of("orders/1", "orders/2"), together)) {
                refuses("reader or permit", () -> locks.fenced(pool, FIRST, Shop.WAIT.lease(both), NO_WORK));
            }
        }
        try (Fencepost plain = Fencepost.open(System.getenv("FENCEPOST_STORE").replace("?fence=clock", ""));
                Lease lease = plain.lock("orders/3", Shop.WAIT)) {
            Check.Step call = () -> plain.fenced(pool, List.of(Shop.order(3)), Shop.WAIT.lease(lease), NO_WORK);
            Check.equal(Check.fails(FencepostException.class, call).code(), "unsupported");
        }
    }

    /** An interrupt would close the socket of a virtual thread, which would then not learn the outcome. */
    void lossDuringCommit() throws Exception {
        Shop.send("CREATE FUNCTION gate() RETURNS trigger LANGUAGE plpgsql "
                + "AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END'; "
                + "CREATE CONSTRAINT TRIGGER gate AFTER UPDATE OF total ON orders INITIALLY DEFERRED "
                + "FOR EACH ROW EXECUTE FUNCTION gate()");
        try (Fencepost memory = Fencepost.open("memory:commit"); Connection gate = Shop.begin(Shop.URL)) {
            for (int id : List.of(1, 2)) {
                String name = "orders/" + id;
                Shop.ask(gate, "SELECT pg_advisory_xact_lock(1)");
                CompletableFuture<Thread> holder = new CompletableFuture<>();
                Future<?> call = Check.onAnotherThread(() -> {
                    holder.complete(Thread.currentThread());
                    Options options = id == 1
                            ? Shop.WAIT.lease(memory.lock(name, Shop.WAIT))
                            : Shop.WAIT.lease(memory.several(List.of(name, "other"), Shop.WAIT));
                    memory.fenced(pool, List.of(Shop.order(id)), options, db -> Shop.addOne(db, id));
                    Check.that(Thread.interrupted(), "the loss has not interrupted the holder after the commit");
                });
                Check.eventually(Shop::hasWaiter);
                memory.testing().endLease(name);
                Check.that(!holder.get().isInterrupted(), "the loss has interrupted the commit");
                gate.rollback();
                call.get();
                Check.equal(Shop.total(id), 1);
            }
        }
    }

    private boolean addOne(Lease lease) throws Exception {
        return locks.fenced(pool, FIRST, Shop.WAIT.lease(lease), db -> Shop.addOne(db, 1)) == 1;
    }

    private static void refuses(String reason, Check.Step call) {
        String message = Check.fails(InvalidRequestException.class, call).getMessage();
        Check.that(message.contains(reason), message);
    }
}
