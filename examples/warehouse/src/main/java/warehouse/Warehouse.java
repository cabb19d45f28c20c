package warehouse;

import com.fasterxml.jackson.databind.ObjectMapper;
import com.sun.net.httpserver.HttpServer;
import io.debezium.engine.ChangeEvent;
import io.debezium.engine.DebeziumEngine;
import io.debezium.engine.format.Json;
import java.io.File;
import java.io.IOException;
import java.io.StringReader;
import java.net.InetSocketAddress;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.List;
import java.util.Properties;
import java.util.regex.Pattern;

/** Runs the connector whose properties are in the configuration value `connector`, and appends its events to the table `events`. */
public class Warehouse {
    private static final String DATABASE = System.getenv("JDBC_DATABASE_URL");
    private static final Pattern VARIABLE = Pattern.compile("\\$\\{env:(\\w+)}");
    private static final long RETRY_MILLIS = 5_000;

    public static void main(String[] arguments) throws Exception {
        try (var database = DriverManager.getConnection(DATABASE)) {
            database.createStatement().execute("""
                CREATE TABLE IF NOT EXISTS events (number bigserial PRIMARY KEY, event jsonb NOT NULL);
                CREATE TABLE IF NOT EXISTS offsets (key bytea PRIMARY KEY, value bytea)""");
        }

        var probe = HttpServer.create(new InetSocketAddress(System.getenv("HOST"), Integer.parseInt(System.getenv("PORT"))), 0);
        probe.createContext("/health", exchange -> exchange.sendResponseHeaders(200, -1));
        probe.start();

        // The engine logs the error with which it ends. The next engine continues from the stored offset.
        while (true) {
            var properties = readProperties();
            if (properties.containsKey("name")) {
                DebeziumEngine.create(Json.class).using(properties).notifying(Warehouse::store).build().run();
            }
            Thread.sleep(RETRY_MILLIS);
        }
    }

    private static Properties readProperties() throws IOException {
        var properties = new Properties();
        properties.setProperty("offset.storage", DatabaseOffsets.class.getName());
        properties.setProperty("offset.flush.interval.ms", "1000");
        properties.setProperty("converter.schemas.enable", "false");
        properties.setProperty("errors.max.retries", "0");

        var text = new ObjectMapper().readTree(new File(System.getenv("CONFIG_FILE"))).path("connector").asText();
        properties.load(new StringReader(VARIABLE.matcher(text).replaceAll(match -> System.getenv(match.group(1)))));
        return properties;
    }

    /** Stores events before their offset, so a crash repeats events and loses none. Heartbeats and tombstones have no `op`. */
    private static void store(List<ChangeEvent<String, String>> events, DebeziumEngine.RecordCommitter<ChangeEvent<String, String>> committer)
            throws InterruptedException {
        try (var database = DriverManager.getConnection(DATABASE)) {
            var insert = database.prepareStatement(
                "INSERT INTO events (event) SELECT event FROM unnest(?::jsonb[]) AS event WHERE event ->> 'op' IS NOT NULL");
            insert.setObject(1, events.stream().map(ChangeEvent::value).toArray(String[]::new));
            insert.execute();
        } catch (SQLException error) {
            throw new IllegalStateException("cannot store the events", error);
        }

        for (var event : events) {
            committer.markProcessed(event);
        }
        committer.markBatchFinished();
    }
}
