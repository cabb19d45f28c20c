package dujiang;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.File;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.UUID;
import org.apache.kafka.common.Uuid;

/** What the platform tells a member through variables and CLUSTER_FILE. A member's index is also its node ID in Kafka. */
final class Cluster {
    static final ObjectMapper JSON = new ObjectMapper();

    static final int INDEX = Integer.parseInt(System.getenv("MEMBER_INDEX"));
    static final String ADDRESS = System.getenv("MEMBER_ADDRESS");
    static final List<String> ADDRESSES = List.of(System.getenv("MEMBER_ADDRESSES").split(","));
    static final int SIZE = ADDRESSES.size();
    static final int MAJORITY = SIZE / 2 + 1;

    static final int CLIENT_PORT = 9092;
    static final int CONTROLLER_PORT = 9093;
    static final int REPLICATION_PORT = 9094;

    /** Returns the current content of CLUSTER_FILE. */
    static JsonNode read() throws IOException {
        return JSON.readTree(new File(System.getenv("CLUSTER_FILE")));
    }

    /** Counts the members whose status has a true {@code field}, such as "ready". */
    static int countMembers(JsonNode cluster, String field) {
        int count = 0;
        for (JsonNode status : cluster.path("members")) {
            if (status.path(field).asBoolean()) {
                count++;
            }
        }

        return count;
    }

    /** Derives an ID on which all members of this service agree. */
    static Uuid id(String purpose) {
        String name = System.getenv("CLUSTER_UID") + "/" + purpose;
        UUID hash = UUID.nameUUIDFromBytes(name.getBytes(StandardCharsets.UTF_8));

        // Without the first bit, the ID's text never starts with "-", which Kafka's tools would take for an option.
        return new Uuid(hash.getMostSignificantBits() & Long.MAX_VALUE, hash.getLeastSignificantBits());
    }
}
