package dujiang;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.io.OutputStream;
import java.io.PrintStream;
import java.io.UncheckedIOException;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.Properties;
import kafka.server.KafkaConfig;
import kafka.tools.StorageTool;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.internals.Topic;
import org.apache.kafka.common.message.VotersRecord;
import org.apache.kafka.common.record.internal.MemoryRecords;
import org.apache.kafka.common.utils.Time;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.raft.MetadataLogConfig;
import org.apache.kafka.raft.internals.KafkaRaftLog;
import org.apache.kafka.server.util.KafkaScheduler;
import org.apache.kafka.storage.internals.checkpoint.CleanShutdownFileHandler;

/** The member's files, and the changes to them that must happen while Kafka is stopped. */
public final class Volume {
    static final Path ROOT = Path.of("/volume");
    static final Path DATA = ROOT.resolve("kafka");

    /** The epoch of the broker's latest registration with the controller. */
    public static final Path BROKER_EPOCH = ROOT.resolve("broker-epoch");
    /** An offset that the metadata log has reached. */
    static final Path METADATA_OFFSET = ROOT.resolve("metadata-offset");
    /** The number of the recovery that this volume belongs to, or 0. */
    static final Path RECOVERY_NUMBER = ROOT.resolve("recovery-number");
    /** Exists on a survivor until the survivor leads every partition. */
    static final Path RECOVERING = ROOT.resolve("recovering");
    /** Exists once this volume has had a full copy of the data. */
    static final Path COMPLETE = ROOT.resolve("complete");

    private static final Path IDENTITY = DATA.resolve("meta.properties");
    static final Path METADATA_LOG = DATA.resolve("__cluster_metadata-0");

    private static final long MIB = 1024 * 1024;
    /** Kafka needs this many free bytes to recover its logs and to start. */
    static final long SPACE_TO_START = 16 * MIB;
    /** Applications are refused below this many free bytes, so that Kafka keeps running and can delete expired segments. */
    static final long SPACE_TO_SERVE = 96 * MIB;
    static final String FULL = "The volume is full; give the service a larger volume.";

    static long freeBytes() {
        return ROOT.toFile().getUsableSpace();
    }

    /** Returns the reason why Kafka must not start on this volume now, if there is a reason. */
    static Optional<String> obstacle(JsonNode cluster) {
        if (freeBytes() < SPACE_TO_START) {
            return Optional.of(FULL);
        }

        if (!isFormatted()) {
            // An empty broker that registers before the partitions have leaders could become a leader in an unclean election.
            boolean mustWait = cluster.path("initialized").asBoolean() && Cluster.countMembers(cluster, "ready") == 0;

            return mustWait ? Optional.of("The volume is empty, and no ready member has data to copy.") : Optional.empty();
        }

        if (missedRecovery(cluster) && cluster.path("recovery").path("survivor").asInt() != Cluster.INDEX) {
            return Optional.of("The volume is older than the last recovery; replace this member.");
        }

        return Optional.empty();
    }

    /** Makes the controller treat this broker as one that may have lost data, which leads no partition until it has caught up. */
    static void withdrawProof() throws IOException {
        delete(DATA.resolve(CleanShutdownFileHandler.CLEAN_SHUTDOWN_FILE_NAME));
        write(BROKER_EPOCH, "-1");
    }

    /** Makes the volume count as empty, so that the member is formatted and copies all data, as a replacement does. */
    static void discard() throws IOException {
        delete(COMPLETE);
        if (isFormatted()) {
            delete(IDENTITY);
        }

        delete(METADATA_OFFSET);
        delete(BROKER_EPOCH);
    }

    static boolean isFormatted() {
        return Files.exists(IDENTITY);
    }

    static long recoveryNumber(JsonNode cluster) {
        return cluster.path("recovery").path("number").asLong(0);
    }

    static boolean missedRecovery(JsonNode cluster) {
        return recoveryNumber(cluster) > readNumber(RECOVERY_NUMBER).orElse(0);
    }

    /**
     * Formats an empty volume. Kafka identifies a voter by its node ID and its directory ID (KIP-853). A replacement gets a random directory ID,
     * so a replacement cannot vote until the leader has made it a voter.
     */
    static void format(JsonNode cluster, Properties settings) throws IOException {
        if (Files.exists(BROKER_EPOCH)) {
            throw new IOException(IDENTITY + " is missing from a volume that has been in use; replace this member");
        }

        // An earlier attempt may have been interrupted.
        Utils.delete(DATA.toFile());
        write(RECOVERY_NUMBER, Long.toString(recoveryNumber(cluster)));

        Path settingsFile = Path.of("/tmp/format.properties");
        try (var writer = Files.newBufferedWriter(settingsFile)) {
            settings.store(writer, null);
        }

        String voters = cluster.path("initialized").asBoolean() ? "--no-initial-controllers" : "--initial-controllers=" + initialVoters();
        String[] arguments = {"format", "--config=" + settingsFile, "--cluster-id=" + Cluster.id("cluster"), voters};
        if (StorageTool.execute(arguments, new PrintStream(OutputStream.nullOutputStream())) != 0) {
            throw new IOException("Kafka could not format the volume; replace this member");
        }

        Files.delete(settingsFile);
        Utils.flushDir(ROOT);
    }

    private static String initialVoters() {
        List<String> voters = new ArrayList<>();
        for (int index = 0; index < Cluster.SIZE; index++) {
            Uuid directory = Cluster.id("directory-" + index);
            voters.add("%d@%s:%d:%s".formatted(index, Cluster.ADDRESSES.get(index), Cluster.CONTROLLER_PORT, directory));
        }

        return String.join(",", voters);
    }

    /** Starts a recovery: appends a record to the metadata log that makes this member the only voter. Safe to repeat after a crash. */
    static void becomeOnlyVoter(JsonNode cluster, KafkaConfig config) throws Exception {
        write(RECOVERING, "");

        KafkaScheduler scheduler = new KafkaScheduler(1);
        scheduler.startup();

        try (KafkaRaftLog log = KafkaRaftLog.createLog(Topic.CLUSTER_METADATA_TOPIC_PARTITION, Uuid.METADATA_TOPIC_ID, METADATA_LOG.toFile(),
                Time.SYSTEM, scheduler, new MetadataLogConfig(config), Cluster.INDEX)) {
            long offset = log.endOffset().offset();
            if (offset == 0 || !Files.exists(BROKER_EPOCH)) {
                throw new IOException("This member has never joined the cluster and has no data; choose another survivor");
            }

            int epoch = log.lastFetchedEpoch();
            ByteBuffer buffer = ByteBuffer.allocate(1024);
            log.appendAsLeader(MemoryRecords.withVotersRecord(offset, System.currentTimeMillis(), epoch, buffer, onlyThisVoter()), epoch);
            log.flush(true);
        } finally {
            scheduler.shutdown();
        }

        write(RECOVERY_NUMBER, Long.toString(recoveryNumber(cluster)));
    }

    private static VotersRecord onlyThisVoter() throws IOException {
        String directoryId = Utils.loadProps(IDENTITY.toString()).getProperty("directory.id");
        var endpoint = new VotersRecord.Endpoint().setName("CONTROLLER").setHost(Cluster.ADDRESS).setPort(Cluster.CONTROLLER_PORT);
        var kraftVersions = new VotersRecord.KRaftVersionFeature().setMinSupportedVersion((short) 0).setMaxSupportedVersion((short) 1);

        var voter = new VotersRecord.Voter()
            .setVoterId(Cluster.INDEX)
            .setVoterDirectoryId(Uuid.fromString(directoryId))
            .setEndpoints(new VotersRecord.EndpointCollection(List.of(endpoint).iterator()))
            .setKRaftVersionFeature(kraftVersions);

        return new VotersRecord().setVoters(List.of(voter));
    }

    /** Returns the number in a file, or nothing if the file does not exist. */
    public static OptionalLong readNumber(Path file) {
        if (!Files.exists(file)) {
            return OptionalLong.empty();
        }

        try {
            return OptionalLong.of(Long.parseLong(Files.readString(file)));
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    /** Replaces a file atomically and durably. */
    public static void write(Path file, String text) throws IOException {
        Path temporary = file.resolveSibling(file.getFileName() + ".tmp");

        Files.writeString(temporary, text);
        Utils.flushFileIfExists(temporary);
        Utils.atomicMoveWithFallback(temporary, file, true);
    }

    /** Deletes a file durably. */
    public static void delete(Path file) throws IOException {
        Files.deleteIfExists(file);
        Utils.flushDir(file.getParent());
    }
}
