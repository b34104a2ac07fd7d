import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import fencepost.Fencepost;
import fencepost.Options;
import java.io.File;
import java.io.IOException;
import java.io.InputStream;
import java.net.URL;
import java.net.URLClassLoader;
import java.util.ArrayList;
import java.util.List;
import java.util.logging.Logger;
import org.junit.jupiter.api.Test;

/** Runs the client with copies of Spring in which a private name has changed. Spring is not on the class path. */
final class OtherSpringChecks {
    private static final Logger LOG = Logger.getLogger("fencepost");

    @Test
    void renamedMembers() throws Exception {
        assertEquals(List.of(), warningsWithout("aNameThatSpringNeverHad"));
        for (String name : List.of("invokeAfterCommit", "triggerBeforeCompletion", "invokeWithinTransaction",
                "transactionActive", "currentTransactionContext", "transactionDefinition")) {
            List<String> warnings = warningsWithout(name);
            assertTrue(warnings.size() == 1 && warnings.get(0).contains(name), name + ": " + warnings);
        }
    }

    /** Takes two locks in a transaction, and returns what the client has logged. */
    private static List<String> warningsWithout(String name) throws Exception {
        List<String> warnings = new ArrayList<>();
        LOG.setFilter(line -> !warnings.add(line.getMessage()));
        try (URLClassLoader loader = springWithout(name); Fencepost locks = Fencepost.open("memory:spring")) {
            Thread.currentThread().setContextClassLoader(loader);
            Class<?> thread =
                    loader.loadClass("org.springframework.transaction.support.TransactionSynchronizationManager");
            thread.getMethod("initSynchronization").invoke(null);
            thread.getMethod("setActualTransactionActive", boolean.class).invoke(null, true);
            locks.lock(name + "/a", Options.tryOnce()).close();
            locks.lock(name + "/b", Options.tryOnce()).close();
            thread.getMethod("clear").invoke(null);
            return List.copyOf(warnings);
        } finally {
            Thread.currentThread().setContextClassLoader(ClassLoader.getSystemClassLoader());
        }
    }

    private static URLClassLoader springWithout(String name) throws IOException {
        List<URL> jars = new ArrayList<>();
        for (File jar : new File("spring").listFiles()) {
            jars.add(jar.toURI().toURL());
        }
        return new URLClassLoader(jars.toArray(URL[]::new)) {
            @Override
            protected Class<?> findClass(String type) throws ClassNotFoundException {
                try (InputStream file = getResourceAsStream(type.replace('.', '/') + ".class")) {
                    if (file == null) {
                        throw new ClassNotFoundException(type);
                    }
                    // A name of the same length leaves the rest of the class file valid.
                    byte[] code = new String(file.readAllBytes(), ISO_8859_1).replace(name, "x" + name.substring(1))
                            .getBytes(ISO_8859_1);
                    return defineClass(type, code, 0, code.length);
                } catch (IOException error) {
                    throw new ClassNotFoundException(type, error);
                }
            }
        };
    }
}
