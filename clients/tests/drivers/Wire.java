import java.io.ByteArrayOutputStream;
import java.io.DataInputStream;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URI;
import java.nio.ByteBuffer;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;

/** A relay before PostgreSQL, which counts the requests of pgjdbc, and can cut the connection at one of them. */
final class Wire {
    enum Cut { BEFORE_REQUEST, AFTER_REQUEST, BEFORE_REPLY, HALF_REPLY }

    final String url;
    /** The driver ends each request with a Sync message, and then waits for the reply. */
    final AtomicInteger requests = new AtomicInteger();

    private volatile int cutAt;
    private volatile Cut cut;

    Wire() throws IOException {
        ServerSocket listener = new ServerSocket(0, 50, InetAddress.getLoopbackAddress());
        int port = URI.create(Shop.URL).getPort();
        url = Shop.URL.replace(":" + port, ":" + listener.getLocalPort()) + "&sslmode=disable&gssEncMode=disable";
        System.setProperty("com.zaxxer.hikari.aliveBypassWindowMs", "600000"); // the pool's pings would count too
        Threads.onAnotherThread(() -> {
            while (true) {
                Socket client = listener.accept();
                Threads.onAnotherThread(() -> relay(client, new Socket(listener.getInetAddress(), port)));
            }
        });
    }

    /** Counts from 1 again, and cuts at the request with this number. At 0, it cuts nothing. */
    void cutAt(int request, Cut how) {
        requests.set(0);
        cut = how;
        cutAt = request;
    }

    private void relay(Socket client, Socket server) throws IOException {
        client.setTcpNoDelay(true);
        server.setTcpNoDelay(true);
        AtomicReference<Cut> due = new AtomicReference<>();
        Threads.onAnotherThread(() -> passReplies(server, client, due));
        try (client; server) {
            DataInputStream input = new DataInputStream(client.getInputStream());
            server.getOutputStream().write(readMessage(input)); // the startup message has no type
            while (true) {
                byte[] request = readRequest(input);
                due.set(requests.incrementAndGet() == cutAt ? cut : null);
                if (due.get() != Cut.BEFORE_REQUEST) {
                    server.getOutputStream().write(request);
                }
                if (due.get() == Cut.BEFORE_REQUEST || due.get() == Cut.AFTER_REQUEST) {
                    return;
                }
            }
        }
    }

    private static void passReplies(Socket server, Socket client, AtomicReference<Cut> due) throws IOException {
        try (client; server) {
            byte[] reply = new byte[65_536];
            for (int size = server.getInputStream().read(reply); size > 0; size = server.getInputStream().read(reply)) {
                Cut how = due.get();
                if (how != null) {
                    client.getOutputStream().write(reply, 0, how == Cut.HALF_REPLY ? size / 2 : 0);
                    return;
                }
                client.getOutputStream().write(reply, 0, size);
            }
        }
    }

    /** A simple query is a request of its own, except for the BEGIN that the driver sends ahead of another. */
    private static byte[] readRequest(DataInputStream input) throws IOException {
        ByteArrayOutputStream request = new ByteArrayOutputStream();
        while (true) {
            byte type = input.readByte();
            byte[] message = readMessage(input);
            request.write(type);
            request.write(message);
            if (type == 'S' || type == 'Q' && !new String(message).contains("BEGIN")) {
                return request.toByteArray();
            }
        }
    }

    private static byte[] readMessage(DataInputStream input) throws IOException {
        int length = input.readInt();
        return ByteBuffer.allocate(length).putInt(length).put(input.readNBytes(length - Integer.BYTES)).array();
    }
}
