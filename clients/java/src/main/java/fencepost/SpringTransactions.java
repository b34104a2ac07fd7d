package fencepost;

import fencepost.jdbc.Framework;

/**
 * A transaction manager of Spring, in which {@link Fencepost#fenced} runs its work. You need this for JPA. For
 * {@code JdbcTemplate} alone, it is enough to pass the {@code DataSource}.
 */
public final class SpringTransactions {
    final Framework.Manager manager;

    private SpringTransactions(Framework.Manager manager) {
        this.manager = manager;
    }

    /**
     * Wraps a {@code PlatformTransactionManager} for one {@code DataSource}, such as {@code JpaTransactionManager}. The
     * parameter has no such type, because this package does not depend on Spring.
     */
    public static SpringTransactions of(Object transactionManager) {
        Framework.Manager manager = Frameworks.SPRING.wrap(transactionManager);
        if (manager == null) {
            throw new InvalidRequestException("SpringTransactions.of needs a PlatformTransactionManager, but got a "
                    + transactionManager.getClass().getName());
        }
        return new SpringTransactions(manager);
    }
}
