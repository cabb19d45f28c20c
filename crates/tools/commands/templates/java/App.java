import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.concurrent.Executors;

/** Counts visits in the application's database. */
public class App {
    static final String DATABASE = System.getenv("JDBC_DATABASE_URL");

    public static void main(String[] args) throws Exception {
        try (var database = DriverManager.getConnection(DATABASE)) {
            // The lock serializes instances that start at the same time.
            database.createStatement().execute("SELECT pg_advisory_xact_lock(1); "
                    + "CREATE TABLE IF NOT EXISTS visits (id bigserial PRIMARY KEY, at timestamptz NOT NULL DEFAULT now())");
        }
        var address = new InetSocketAddress(System.getenv("HOST"), Integer.parseInt(System.getenv("PORT")));
        var server = HttpServer.create(address, 0);
        server.createContext("/health", exchange -> respond(exchange, 200, "{}"));
        server.createContext("/", App::visits);
        server.setExecutor(Executors.newFixedThreadPool(8));
        server.start();
    }

    static void visits(HttpExchange exchange) throws IOException {
        var isPost = exchange.getRequestMethod().equals("POST");
        var sql = isPost ? "INSERT INTO visits DEFAULT VALUES RETURNING id" : "SELECT count(*) FROM visits";
        try (var database = DriverManager.getConnection(DATABASE); var rows = database.prepareStatement(sql).executeQuery()) {
            rows.next();
            respond(exchange, 200, "{\"%s\": %d}".formatted(isPost ? "visit" : "visits", rows.getLong(1)));
        } catch (SQLException error) {
            System.out.println(error);
            respond(exchange, 500, "{}");
        }
    }

    static void respond(HttpExchange exchange, int status, String json) throws IOException {
        var body = json.getBytes();
        exchange.getResponseHeaders().set("Content-Type", "application/json");
        exchange.sendResponseHeaders(status, body.length);
        exchange.getResponseBody().write(body);
        exchange.close();
    }
}
