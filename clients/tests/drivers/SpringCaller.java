import com.google.gson.JsonElement;
import fencepost.FencedRow;
import fencepost.FencedWork;
import fencepost.OnceKeys;
import fencepost.Options;
import fencepost.SpringTransactions;
import fencepost.TransactionLock;
import fencepost.TransactionWork;
import java.sql.Connection;
import java.util.List;
import javax.persistence.EntityManager;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionStatus;

/** Like {@link DatabaseCaller}, but the work ignores its connection, and uses a JdbcTemplate or JPA. */
final class SpringCaller extends DatabaseCaller {
    private final PlatformTransactionManager manager;
    /** Null without JPA. */
    private final EntityManager entities;

    private SpringCaller(String[] args) {
        super(args);
        if (args[0].equals("JPA")) {
            LocalContainerEntityManagerFactoryBean factory = new Jpa().entities(pool);
            factory.afterPropertiesSet();
            manager = new JpaTransactionManager(factory.getObject());
            entities = SharedEntityManagerCreator.createSharedEntityManager(factory.getObject());
        } else {
            manager = new DataSourceTransactionManager(pool);
            entities = null;
        }
    }

    public static void main(String[] args) throws Exception {
        new SpringCaller(args).serve();
    }

    @Override
    String fenced(List<FencedRow> rows, Options options, FencedWork<String, Exception> work) throws Exception {
        return entities == null
                ? super.fenced(rows, options, work)
                : locks.fenced(SpringTransactions.of(manager), rows, options, work);
    }

    @Override
    void fencedInside(Connection open, List<FencedRow> rows, Options options) throws Exception {
        fenced(rows, options, db -> "");
    }

    @Override
    void send(Connection connection, String statement) {
        if (entities != null && statement.matches("(INSERT|UPDATE|DELETE) .*")) {
            entities.createNativeQuery(statement).executeUpdate();
        } else {
            new JdbcTemplate(pool).execute(statement);
        }
    }

    @Override
    void lock(Connection connection, TransactionLock lock, Options options) {
        lock.take(pool, options);
    }

    @Override
    JsonElement once(OnceKeys keys, Connection connection, String key, Options options,
            TransactionWork<JsonElement, Exception> work) throws Exception {
        return keys.transactionOnce(pool, key, JsonElement.class, options, work);
    }

    @Override
    void commit(Body body) throws Exception {
        TransactionStatus status = manager.getTransaction(null);
        body.run(DataSourceUtils.getConnection(pool));
        manager.commit(status);
    }

    @Override
    void inTransaction(Body body) throws Exception {
        TransactionStatus status = manager.getTransaction(null);
        try {
            body.run(DataSourceUtils.getConnection(pool));
        } finally {
            manager.rollback(status);
        }
    }
}
