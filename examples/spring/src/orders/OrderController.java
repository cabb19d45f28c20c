package orders;

import java.util.List;
import javax.servlet.http.HttpServletRequest;
import org.springframework.http.HttpHeaders;
import org.springframework.http.HttpStatus;
import org.springframework.http.ResponseEntity;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.web.bind.annotation.CookieValue;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestParam;
import org.springframework.web.bind.annotation.ResponseStatus;
import org.springframework.web.bind.annotation.RestController;

/** Users and their orders. Sessions are in the database, so that any instance can serve a request. */
@RestController
public class OrderController {
    @ResponseStatus(HttpStatus.UNAUTHORIZED)
    static class UnauthorizedException extends RuntimeException {}

    private final JdbcTemplate database;
    private final TransactionTemplate transactions;

    OrderController(JdbcTemplate database, TransactionTemplate transactions) {
        this.database = database;
        this.transactions = transactions;
    }

    @GetMapping("/healthz")
    public String health() {
        return "ok\n";
    }

    @PostMapping("/users")
    public ResponseEntity<Void> register(@RequestParam String name, @RequestParam String password) {
        int created = database.update("INSERT INTO users VALUES (?, crypt(?, gen_salt('bf', 10))) ON CONFLICT DO NOTHING", name, password);
        return new ResponseEntity<>(created > 0 ? HttpStatus.CREATED : HttpStatus.CONFLICT);
    }

    @PostMapping("/sessions")
    public ResponseEntity<Void> signIn(@RequestParam String name, @RequestParam String password, HttpServletRequest request) {
        String insert = """
            INSERT INTO sessions (name)
            SELECT name FROM users WHERE name = ? AND password_hash = crypt(?, password_hash)
            RETURNING token""";
        String token = firstOrUnauthorized(database.queryForList(insert, String.class, name, password));

        String cookie = "session=" + token + "; HttpOnly; SameSite=Strict" + (request.isSecure() ? "; Secure" : "");
        return ResponseEntity.status(HttpStatus.CREATED).header(HttpHeaders.SET_COOKIE, cookie).build();
    }

    @PostMapping("/orders")
    @ResponseStatus(HttpStatus.CREATED)
    public void place(@CookieValue(defaultValue = "") String session, @RequestParam String item) {
        transactions.execute(status -> database.update("INSERT INTO orders (buyer, item) VALUES (?, ?)", userOf(session), item));
    }

    @GetMapping(path = "/orders", produces = "text/plain;charset=UTF-8")
    public String list(@CookieValue(defaultValue = "") String session) {
        String query = "SELECT item FROM orders WHERE buyer = ? ORDER BY id";
        return String.join("\n", database.queryForList(query, String.class, userOf(session)));
    }

    private String userOf(String session) {
        String query = "SELECT name FROM sessions WHERE token = ? AND expires_at > now()";
        return firstOrUnauthorized(database.queryForList(query, String.class, session));
    }

    private static String firstOrUnauthorized(List<String> rows) {
        return rows.stream().findFirst().orElseThrow(UnauthorizedException::new);
    }
}
