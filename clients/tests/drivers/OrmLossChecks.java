import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import fencepost.FencedRow;
import fencepost.Fencepost;
import fencepost.Options;
import fencepost.SpringTransactions;
import java.sql.Connection;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.vendor.EclipseLinkJpaVendorAdapter;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.support.TransactionSynchronizationAdapter;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Like {@link LossChecks}, for work that ignores its connection, and uses a JdbcTemplate or JPA. */
final class OrmLossChecks extends OrmChecks {
    private static final List<FencedRow> FIRST = List.of(Shop.order(1));

    private final LossChecks losses = new LossChecks();
    private final Fencepost memory = losses.locks;

    OrmLossChecks() {
        pool = Shop.pool(Shop.URL, 1);
    }

    @Test
    void pendingWork() throws Exception {
        losses.loseDuring((options, work) -> memory.fenced(pool, FIRST, options, work),
                db -> new JdbcTemplate(pool).update("UPDATE orders SET total = total + 1 WHERE id = 1"));
        useHibernate();
        loseWithJpa();
        useJpa(new EclipseLinkJpaVendorAdapter(), Map.of("eclipselink.weaving", "false"));
        loseWithJpa();
        assertEquals(0, pool.getHikariPoolMXBean().getActiveConnections());
    }

    /** After a failed callback, Hibernate gives the connection back before the manager's commit has returned. */
    @Test
    void lossAfterFailedCallback() throws Exception {
        useJpa(new HibernateJpaVendorAdapter(),
                Map.of("hibernate.dialect", "org.hibernate.dialect.PostgreSQLDialect"));
        Options under = Shop.WAIT.lease(memory.lock("orders/1", Shop.WAIT.checkManually()));
        StringBuilder answer = new StringBuilder();
        Threads.Step useConnectionDuringLoss = () -> {
            try (Connection next = pool.getConnection()) {
                memory.testing().endLease("orders/1");
                answer.append(Shop.ask(next, "SELECT 'open'"));
            }
        };
        assertThrows(RuntimeException.class, () -> memory.fenced(SpringTransactions.of(manager), FIRST, under, db -> {
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronizationAdapter() {
                @Override
                public void beforeCommit(boolean isReadOnly) {
                    throw new IllegalStateException("the order is not valid");
                }

                @Override
                public void afterCompletion(int status) {
                    Callbacks.unchecked(useConnectionDuringLoss);
                }
            });
            return null;
        }));
        assertEquals("open", answer.toString());
    }

    private void loseWithJpa() throws Exception {
        SpringTransactions spring = SpringTransactions.of(manager);
        losses.loseDuring((options, work) -> memory.fenced(spring, FIRST, options, work), db -> {
            entities.find(Order.class, 1L).total++;
            entities.flush();
            return null;
        });
    }
}
