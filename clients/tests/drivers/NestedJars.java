import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.SequenceInputStream;
import java.net.URI;
import java.net.URL;
import java.net.URLClassLoader;
import java.net.URLConnection;
import java.net.URLStreamHandler;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;

/**
 * Runs {@link PlatformJar} from the class path in the arguments. As in Spring Boot's fat jar, a class loader of its own
 * has the classes, and a resource is only a stream. With the property {@code crash}, the JVM dies in that stream.
 */
final class NestedJars {
    private NestedJars() {}

    public static void main(String[] args) throws Exception {
        List<URL> jars = new ArrayList<>();
        for (String jar : args) {
            jars.add(Path.of(jar).toUri().toURL());
        }
        URL.setURLStreamHandlerFactory(protocol -> protocol.equals("nested") ? new Handler() : null);
        ClassLoader loader = new URLClassLoader(jars.toArray(URL[]::new), ClassLoader.getPlatformClassLoader()) {
            @Override
            public URL findResource(String name) {
                try {
                    return URI.create("nested:" + super.findResource(name)).toURL();
                } catch (IOException error) {
                    throw new AssertionError(error);
                }
            }
        };
        loader.loadClass("PlatformJar").getMethod("main", String[].class).invoke(null, (Object) args);
    }

    private static final class Handler extends URLStreamHandler {
        @Override
        protected URLConnection openConnection(URL url) {
            return new URLConnection(url) {
                @Override
                public void connect() {}

                @Override
                public InputStream getInputStream() throws IOException {
                    return Boolean.getBoolean("crash") ? crashing() : URI.create(url.getPath()).toURL().openStream();
                }
            };
        }
    }

    private static InputStream crashing() {
        return new SequenceInputStream(new ByteArrayInputStream(new byte[100_000]), new InputStream() {
            @Override
            public int read() {
                Runtime.getRuntime().halt(9);
                return -1;
            }
        });
    }
}
