import fencepost.OnceKeys;
import fencepost.Options;
import fencepost.TransactionWork;
import java.sql.Connection;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DataSourceUtils;

/** The same sequences in Spring's transactions, which also remember whether they may commit. */
final class SpringOnceSequenceChecks extends OnceSequenceChecks {
    @Override
    void commit(DatabaseCaller.Body body) {
        TransactionTemplate transactions = new TransactionTemplate();
        transactions.setTransactionManager(new DataSourceTransactionManager(pool));
        transactions.executeWithoutResult(open -> {
            Callbacks.unchecked(() -> body.run(DataSourceUtils.getConnection(pool)));
        });
    }

    /** Such a call marks the transaction as rollback-only. */
    @Override
    boolean outlivesLostSavepoint(String mode) {
        return false;
    }

    @Override
    String once(OnceKeys table, Connection db, String key, Options options, TransactionWork<String, Exception> work)
            throws Exception {
        return table.transactionOnce(pool, key, String.class, options, work);
    }
}
