package fencepost;

import com.google.gson.JsonParser;
import java.io.IOException;
import java.net.StandardProtocolFamily;
import java.nio.channels.SelectionKey;
import java.nio.channels.Selector;
import java.nio.channels.SocketChannel;

// # Design
//
// In a new JVM, almost all the time of `open` and the first lock goes into loading and generating classes. So that path
// avoids regular expressions, streams and the generated methods of records, and the compiler inlines concatenations.
// What it cannot avoid is loaded here, on two threads. Rejected: a JSON parser of our own, which would save a tenth.

/** Loads the classes of the first request while the private service starts, when the caller would only wait. */
final class WarmUp {
    private static volatile boolean isDone;

    private WarmUp() {}

    static void runOnce() {
        if (isDone) {
            return;
        }
        isDone = true;
        Background.execute(() -> JsonParser.parseString("{\"a\":1}").toString());
        Frameworks.get().isInTransaction(); // it reads the whole class path, and remembers a failure
        try (SocketChannel channel = SocketChannel.open(StandardProtocolFamily.UNIX);
                Selector selector = Selector.open()) {
            channel.configureBlocking(false).register(selector, SelectionKey.OP_READ).interestOps(0);
        } catch (IOException | UnsupportedOperationException error) {
            return; // the first request meets it again, and reports it
        }
    }
}
