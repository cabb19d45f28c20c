import com.sun.net.httpserver.HttpServer;
import java.net.InetSocketAddress;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;

/** Fills its heap at /heap, and the memory beside its heap at /native. */
public class Hoarder {
    static final List<Object> HOARD = new ArrayList<>();

    public static void main(String[] arguments) throws Exception {
        var server = HttpServer.create(new InetSocketAddress(Integer.parseInt(System.getenv("PORT"))), 0);
        server.createContext("/", exchange -> {
            var path = exchange.getRequestURI().getPath();
            exchange.sendResponseHeaders(204, -1);
            if (!path.equals("/")) {
                new Thread(() -> hoard(path.equals("/heap")), "hoarding" + path).start();
            }
        });
        server.start();
    }

    static void hoard(boolean isOnHeap) {
        while (true) {
            HOARD.add(isOnHeap ? new byte[1 << 20] : ByteBuffer.allocateDirect(1 << 18));
            java.util.concurrent.locks.LockSupport.parkNanos(20_000_000);
        }
    }
}
