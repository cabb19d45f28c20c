import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Scanner;

/**
 * Commits numbered rows with a prepared statement that depends on a session setting, until a line arrives on standard input.
 * Prints each acknowledged number and each error, and reconnects only after an error.
 */
public class JdbcWriter {
    static final int WRITE_INTERVAL_MS = 50;

    public static void main(String[] args) throws Exception {
        var stop = new Thread(() -> new Scanner(System.in).hasNextLine());
        stop.setDaemon(true);
        stop.start();
        var number = 0;
        while (stop.isAlive()) {
            try (var connection = DriverManager.getConnection(args[0])) {
                connection.createStatement().execute("SET suite.client = '" + args[1] + "'");
                connection.setAutoCommit(false);
                var insert = connection.prepareStatement("INSERT INTO commits VALUES (current_setting('suite.client'), ?)");
                while (stop.isAlive()) {
                    insert.setInt(1, ++number);
                    insert.executeUpdate();
                    connection.commit();
                    System.out.println(number);
                    stop.join(WRITE_INTERVAL_MS);
                }
            } catch (SQLException error) {
                System.out.println(error.getSQLState() + ": " + error);
                stop.join(WRITE_INTERVAL_MS);
            }
        }
    }
}
