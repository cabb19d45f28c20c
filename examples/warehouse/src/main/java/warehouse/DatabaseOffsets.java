package warehouse;

import java.nio.ByteBuffer;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.connect.errors.ConnectException;
import org.apache.kafka.connect.storage.MemoryOffsetBackingStore;

/** Keeps Debezium's offsets in the warehouse's database, because an instance's files do not outlast a restart. */
public class DatabaseOffsets extends MemoryOffsetBackingStore {
    private static final String DATABASE = System.getenv("JDBC_DATABASE_URL");

    @Override
    public void start() {
        super.start();
        try (var database = DriverManager.getConnection(DATABASE)) {
            var rows = database.createStatement().executeQuery("SELECT key, value FROM offsets");
            while (rows.next()) {
                data.put(ByteBuffer.wrap(rows.getBytes(1)), ByteBuffer.wrap(rows.getBytes(2)));
            }
        } catch (SQLException error) {
            throw new ConnectException("cannot read the offsets", error);
        }
    }

    @Override
    protected void save() {
        try (var database = DriverManager.getConnection(DATABASE)) {
            var upsert = database.prepareStatement("INSERT INTO offsets VALUES (?, ?) ON CONFLICT (key) DO UPDATE SET value = excluded.value");
            for (var offset : data.entrySet()) {
                upsert.setBytes(1, offset.getKey().array());
                upsert.setBytes(2, offset.getValue().array());
                upsert.execute();
            }
        } catch (SQLException error) {
            throw new ConnectException("cannot store the offsets", error);
        }
    }

    @Override
    public Set<Map<String, Object>> connectorPartitions(String connector) {
        return Set.of();
    }
}
