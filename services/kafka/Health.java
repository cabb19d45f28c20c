package dujiang;

import com.fasterxml.jackson.annotation.JsonProperty;
import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.nio.file.Files;
import java.time.Duration;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/** Observes the broker in the background, so that a request for the status or the metrics never waits for a peer. */
final class Health {
    /** Has one partition for each member, and that member is the partition's preferred leader. */
    static final String PROBE_TOPIC = "__dujiang_probe";

    // When a peer dies, the survivors must elect a controller, which must then fence the peer. The survivors stay ready meanwhile.
    private static final Duration ELECTION_ALLOWANCE = Duration.ofSeconds(12);
    private static final Duration FAILOVER_ALLOWANCE = Duration.ofSeconds(25);
    private static final Duration CAUGHT_UP = Duration.ofSeconds(4);
    /** The metadata log grows by one record each second, and its offset is stored after this many records. */
    private static final long OFFSET_STEP = 5;

    record Status(boolean ready, boolean synced, boolean locked, @JsonProperty("has_data") boolean hasData, String reason, String position) {}

    /** The time of the latest occurrence of an event, on the monotonic clock. */
    private static final class Event {
        private volatile Long nanos;

        void record() {
            nanos = System.nanoTime();
        }

        boolean within(Duration period) {
            return nanos != null && System.nanoTime() - nanos < period.toNanos();
        }
    }

    private final Broker broker;
    private final Properties producerSettings;
    private final Event metadataCommit = new Event();
    private final Event probeWrite = new Event();

    private KafkaProducer<String, String> producer;
    private volatile String probeError = "no write has completed yet";
    private volatile boolean hasFullLeader;
    private long metadataOffset = -1;
    private long storedOffset;
    private long storedEpoch = -1;

    Health(Broker broker, Properties clientSettings) {
        this.broker = broker;

        producerSettings = clientSettings;
        producerSettings.put("acks", "all");
        producerSettings.put("enable.idempotence", "false");
        producerSettings.put("linger.ms", "0");
        producerSettings.put("delivery.timeout.ms", "3000");
        producerSettings.put("max.block.ms", "2000");
    }

    /** Notes the progress of the metadata log, and stores what the next start needs to know. */
    void observe() throws IOException {
        long offset = broker.image().offset();
        if (offset > metadataOffset) {
            metadataOffset = offset;
            metadataCommit.record();
        }

        if (offset >= storedOffset + OFFSET_STEP) {
            Volume.write(Volume.METADATA_OFFSET, Long.toString(offset));
            storedOffset = offset;
        }

        long epoch = broker.epoch();
        if (epoch > storedEpoch) {
            Volume.write(Volume.BROKER_EPOCH, Long.toString(epoch));
            storedEpoch = epoch;
        }

        if (!Files.exists(Volume.COMPLETE) && status().synced()) {
            Volume.write(Volume.COMPLETE, "");
        }

        JsonNode members = Cluster.read().path("members");
        hasFullLeader = broker.partitions().stream()
            .map(partition -> partition.state().leader)
            .anyMatch(leader -> leader != Cluster.INDEX && Volume.FULL.equals(members.path(leader).path("reason").asText()));
    }

    /** Writes one message with acks=all. */
    void probe() throws InterruptedException {
        // A write to a missing topic would create the topic with the wrong partitions.
        if (!broker.isRunning() || broker.image().topics().getTopic(PROBE_TOPIC) == null) {
            return;
        }

        if (producer == null) {
            producer = new KafkaProducer<>(producerSettings, new StringSerializer(), new StringSerializer());
        }

        try {
            producer.send(new ProducerRecord<>(PROBE_TOPIC, Cluster.INDEX, null, "")).get();
            probeWrite.record();
        } catch (ExecutionException error) {
            probeError = error.getCause().getMessage();
        }
    }

    Status status() {
        String unready = whyNotReady();
        String reason = unready.isEmpty() ? whyNotSynced() : unready;

        return new Status(unready.isEmpty(), reason.isEmpty(), broker.isRestoring(), Files.exists(Volume.COMPLETE), reason, position());
    }

    private String whyNotReady() {
        if (Volume.freeBytes() < Volume.SPACE_TO_SERVE) {
            return Volume.FULL;
        }

        // A full member refuses applications, but still leads its partitions. Writes to those partitions cannot commit.
        if (hasFullLeader) {
            return "Another member's volume is full; give the service a larger volume.";
        }

        if (!metadataCommit.within(ELECTION_ALLOWANCE)) {
            return "This member is not in contact with a majority of the members.";
        }

        if (!broker.isRunning()) {
            return "The broker is starting or stopping.";
        }

        if (Files.exists(Volume.RECOVERING)) {
            return "The survivor is taking over the partitions.";
        }

        if (!probeWrite.within(FAILOVER_ALLOWANCE)) {
            return "A write with acks=all does not succeed: " + probeError;
        }

        return "";
    }

    private String whyNotSynced() {
        if (broker.isRestoring()) {
            return "Applications are locked out until the restore completes; if it was interrupted, run it again.";
        }

        boolean isVoter = List.of("leader", "follower").contains(broker.raftState());
        if (!isVoter || !metadataCommit.within(CAUGHT_UP)) {
            return "The controller is not yet a voter that has caught up with an elected leader.";
        }

        long behind = broker.partitions().stream().filter(partition -> !partition.isInSync(Cluster.INDEX)).count();

        return behind == 0 ? "" : "The broker is catching up with %d partitions.".formatted(behind);
    }

    private String position() {
        if (!(Broker.metric("kafka.server:type=raft-metrics", "log-end-offset") instanceof Number offset)) {
            return "";
        }

        return offset.longValue() + (Files.exists(Volume.COMPLETE) ? "" : " (incomplete copy)");
    }

    /** Returns the metrics in the Prometheus text format. */
    String metrics() {
        List<Broker.Partition> partitions = broker.partitions();
        long underReplicated = partitions.stream().filter(partition -> partition.state().isr.length < Cluster.SIZE).count();
        long offline = partitions.stream().filter(partition -> !partition.state().hasLeader()).count();
        long heap = Runtime.getRuntime().totalMemory() - Runtime.getRuntime().freeMemory();

        return String.join("\n",
            sample("brokers", "Brokers that are not fenced.", broker.unfencedBrokers()),
            sample("active_controller", "1 if this member is the active controller.", broker.raftState().equals("leader") ? 1 : 0),
            sample("partitions", "Partitions in the cluster.", partitions.size()),
            sample("under_replicated_partitions", "Partitions with a replica that is not in sync.", underReplicated),
            sample("offline_partitions", "Partitions without a leader.", offline),
            sample("min_insync_replicas", "Copies that a write with acks=all needs.", broker.minInSyncReplicas()),
            sample("messages_in_total", "Messages that producers sent to this broker.", traffic("MessagesInPerSec")),
            sample("received_bytes_total", "Bytes that producers sent to this broker.", traffic("BytesInPerSec")),
            sample("sent_bytes_total", "Bytes that consumers fetched from this broker.", traffic("BytesOutPerSec")),
            sample("volume_free_bytes", "Free space on this member's volume.", Volume.freeBytes()),
            sample("heap_used_bytes", "Java heap in use.", heap));
    }

    private static long traffic(String meter) {
        return Broker.metric("kafka.server:type=BrokerTopicMetrics,name=" + meter, "Count") instanceof Number count ? count.longValue() : 0;
    }

    private static String sample(String name, String help, long value) {
        String type = name.endsWith("_total") ? "counter" : "gauge";

        return "# HELP kafka_%1$s %2$s\n# TYPE kafka_%1$s %3$s\nkafka_%1$s %4$d".formatted(name, help, type, value);
    }
}
