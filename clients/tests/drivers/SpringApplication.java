import fencepost.OnceKeys;
import java.util.ArrayList;
import java.util.List;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;

/** Runs each check in an application with the manual's classes for Spring, and injects the check's fields. */
abstract class SpringApplication {
    AnnotationConfigApplicationContext context;

    static AnnotationConfigApplicationContext start(Class<?>... furtherBeans) {
        AnnotationConfigApplicationContext context = new AnnotationConfigApplicationContext();
        context.register(Database.class, InsideTransfers.class, Mailer.class, Orders.class);
        context.register(LockConfiguration.class, TransfersBean.class, TransactionLocksBean.class, Invitations.class);
        List.of(furtherBeans).forEach(context::register);
        context.refresh();
        Callbacks.unchecked(() -> new OnceKeys().createOnceTable(context.getBean(DataSource.class))); // a migration
        return context;
    }

    /** The variable {@code BEANS} names further classes to load. */
    @BeforeEach
    void startContext() throws ClassNotFoundException {
        List<Class<?>> beans = new ArrayList<>();
        for (String name : System.getenv().getOrDefault("BEANS", "").split(" ")) {
            if (!name.isEmpty()) {
                beans.add(Class.forName(name));
            }
        }
        context = start(beans.toArray(Class<?>[]::new));
        context.getAutowireCapableBeanFactory().autowireBean(this);
    }

    @AfterEach
    void closeContext() {
        context.close();
    }
}
