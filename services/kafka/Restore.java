package dujiang;

import dujiang.Backup.Catalog;
import dujiang.Backup.Message;
import dujiang.Backup.Position;
import dujiang.Backup.Summary;
import dujiang.Backup.Tally;
import dujiang.Backup.TopicEntry;
import java.io.DataInputStream;
import java.io.EOFException;
import java.io.IOException;
import java.io.OutputStream;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.stream.IntStream;
import kafka.cluster.Partition;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.compress.Compression;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.record.TimestampType;
import org.apache.kafka.common.record.internal.DefaultRecordBatch;
import org.apache.kafka.common.record.internal.MemoryRecords;
import org.apache.kafka.common.record.internal.MemoryRecordsBuilder;
import org.apache.kafka.common.record.internal.RecordBatch;
import org.apache.kafka.common.utils.Utils;

/**
 * The scripts `verify` and `restore`. A producer cannot choose offsets, so this member leads each new partition, and appends to its own log.
 * The peers copy that log as usual. Applications stay out while the topic {@link #MARKER} exists, which outlives an interrupted restore.
 */
record Restore(Broker broker, Admin admin, Backup backup) {
    static final String MARKER = "__dujiang_restoring";

    private static final int BATCH_BYTES = 128 << 10;
    private static final Duration PATIENCE = Duration.ofMinutes(5);
    /** No message expires before the comparison. */
    private static final Map<String, String> LOAD_SETTINGS = Map.of("retention.ms", "-1", "retention.bytes", "-1", "cleanup.policy", "delete");

    private interface Log {
        void append(MemoryRecords batch) throws Exception;
    }

    /** Builds each batch of a restore, and compares the batches with the backup's summaries. */
    static String verify(DataInputStream input) throws Exception {
        Catalog catalog = readCatalog(input);
        Map<TopicPartition, Summary> summaries = new HashMap<>();
        for (TopicPartition partition : catalog.partitions()) {
            Tally tally = new Tally(OutputStream.nullOutputStream());
            Summary expected = load(input, 0, batch -> {
                for (var record : batch.records()) {
                    byte[] key = Utils.toNullableArray(record.key());
                    tally.add(new Message(record.offset(), record.timestamp(), key, Utils.toNullableArray(record.value()), record.headers()));
                }
            });

            compare(partition, tally.summary(expected.start(), expected.end()), expected);
            summaries.put(partition, expected);
        }

        requireEnd(input);

        return "Rebuilt the logs of " + describe(catalog, summaries);
    }

    String restore(DataInputStream input) throws Exception {
        Catalog catalog = readCatalog(input);
        empty();

        for (TopicEntry topic : catalog.topics()) {
            Map<Integer, List<Integer>> assignments = new HashMap<>();
            IntStream.range(0, topic.partitions()).forEach(index -> assignments.put(index, replicas(Cluster.INDEX)));
            admin.createTopics(List.of(new NewTopic(topic.name(), assignments).configs(LOAD_SETTINGS))).all().get();
        }

        Map<TopicPartition, Summary> summaries = new HashMap<>();
        for (TopicPartition partition : catalog.partitions()) {
            summaries.put(partition, fill(partition, input));
        }
        requireEnd(input);

        try (var consumer = backup.consumer()) {
            for (TopicPartition name : catalog.partitions()) {
                Summary expected = summaries.get(name);
                await("the peers to copy " + name, () -> broker.committedOffset(name) >= expected.end());
                if (expected.start() > 0) {
                    admin.deleteRecords(Map.of(name, RecordsToDelete.beforeOffset(expected.start()))).all().get();
                }

                compare(name, Backup.summarize(consumer, name), expected);
            }
        }

        for (var group : catalog.groups().entrySet()) {
            restoreGroup(group.getKey(), group.getValue(), summaries);
        }
        for (TopicEntry topic : catalog.topics()) {
            finish(topic);
        }

        return "Restored " + describe(catalog, summaries);
    }

    /** Lets applications in again. */
    void open() throws Exception {
        admin.deleteTopics(List.of(MARKER)).all().get();
    }

    /** Locks applications out, and deletes their topics. Kafka deletes the groups' offsets with the topics. */
    private void empty() throws Exception {
        if (!admin.listTopics().names().get().contains(MARKER)) {
            admin.createTopics(List.of(new NewTopic(MARKER, Map.of(0, replicas(0))))).all().get();
        }

        // The end of an open transaction would otherwise be written into a restored partition.
        var ongoing = new ListTransactionsOptions().filterStates(List.of(TransactionState.ONGOING));
        admin.fenceProducers(admin.listTransactions(ongoing).all().get().stream().map(TransactionListing::transactionalId).toList()).all().get();

        await("the topics to be deleted", () -> {
            Set<String> names = backup.topicNames();
            admin.deleteTopics(names).all().get();

            return names.isEmpty() && broker.isRestoring() && Applications.RESERVED_TOPICS.containsAll(broker.image().topics().topicsByName().keySet());
        });
    }

    private static List<Integer> replicas(int first) {
        return IntStream.range(0, Cluster.SIZE).map(rank -> (first + rank) % Cluster.SIZE).boxed().toList();
    }

    private Summary fill(TopicPartition name, DataInputStream input) throws Exception {
        await("this member to lead " + name, () -> {
            Partition partition = broker.partition(name);

            return partition != null && partition.isLeader() && partition.topicId().contains(broker.image().topics().getTopic(name.topic()).id());
        });
        Partition partition = broker.partition(name);
        int epoch = partition.getLeaderEpoch();

        return load(input, epoch, batch -> {
            // Kafka frees the space of the deleted topics after a minute.
            await("free space, so give the service a larger volume", () -> Volume.freeBytes() > Volume.SPACE_TO_SERVE + Volume.SPACE_TO_START);
            if (!partition.isLeader() || partition.getLeaderEpoch() != epoch) {
                throw new IOException("Another member has become the leader of %s; run the restore again".formatted(name));
            }

            partition.localLogOrException().appendAsFollower(batch, epoch);
        });
    }

    /** Appends the messages of the backup's next partition to {@code log}, and returns the backup's summary of that partition. */
    private static Summary load(DataInputStream input, int epoch, Log log) throws Exception {
        long end = 0;
        Message message = Message.read(input);
        while (message != null) {
            long base = message.offset();
            MemoryRecordsBuilder batch = MemoryRecords.builder(ByteBuffer.allocate(BATCH_BYTES), RecordBatch.CURRENT_MAGIC_VALUE,
                Compression.lz4().build(), TimestampType.CREATE_TIME, base, RecordBatch.NO_TIMESTAMP, epoch);

            while (message != null && message.offset() - base < BATCH_BYTES
                    && batch.hasRoomFor(message.timestamp(), message.key(), message.value(), message.headers())) {
                batch.appendWithOffset(message.offset(), message.timestamp(), message.key(), message.value(), message.headers());
                end = message.offset() + 1;
                message = Message.read(input);
            }

            log.append(batch.build());
        }

        // The last offsets may belong to expired messages or to transactions. An empty batch keeps new messages from reusing them.
        Summary summary = Cluster.JSON.readValue(Backup.readField(input), Summary.class);
        if (end < summary.end()) {
            ByteBuffer buffer = ByteBuffer.allocate(DefaultRecordBatch.RECORD_BATCH_OVERHEAD);
            DefaultRecordBatch.writeEmptyHeader(buffer, RecordBatch.CURRENT_MAGIC_VALUE, RecordBatch.NO_PRODUCER_ID, RecordBatch.NO_PRODUCER_EPOCH,
                RecordBatch.NO_SEQUENCE, summary.end() - 1, summary.end() - 1, epoch, TimestampType.CREATE_TIME, System.currentTimeMillis(), false, false);
            log.append(MemoryRecords.readableRecords(buffer.flip()));
        }

        return summary;
    }

    private void restoreGroup(String group, List<Position> positions, Map<TopicPartition, Summary> summaries) throws Exception {
        Map<TopicPartition, OffsetAndMetadata> offsets = new HashMap<>();
        for (Position position : positions) {
            TopicPartition name = new TopicPartition(position.topic(), position.partition());
            if (summaries.containsKey(name)) {
                offsets.put(name, new OffsetAndMetadata(Math.min(position.offset(), summaries.get(name).end()), position.metadata()));
            }
        }

        await("the consumers to leave the group " + group, () -> {
            try {
                admin.alterConsumerGroupOffsets(group, offsets).all().get();
            } catch (ExecutionException hasMembers) {
                admin.removeMembersFromConsumerGroup(group, new RemoveMembersFromConsumerGroupOptions()).all().get();
                return false;
            }

            return admin.listConsumerGroupOffsets(group).partitionsToOffsetAndMetadata().get().entrySet().containsAll(offsets.entrySet());
        });
    }

    /** Gives a topic its own settings, and spreads its leaders over the members. */
    private void finish(TopicEntry topic) throws Exception {
        Map<String, AlterConfigOp> changes = new HashMap<>();
        LOAD_SETTINGS.keySet().forEach(name -> changes.put(name, new AlterConfigOp(new ConfigEntry(name, null), AlterConfigOp.OpType.DELETE)));
        topic.settings().forEach((name, value) -> changes.put(name, new AlterConfigOp(new ConfigEntry(name, value), AlterConfigOp.OpType.SET)));
        // The backup may be from a service with another number of members.
        changes.remove(Broker.MIN_ISR);
        admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.TOPIC, topic.name()), changes.values())).all().get();

        Map<TopicPartition, Optional<NewPartitionReassignment>> orders = new HashMap<>();
        for (int index = 0; index < topic.partitions(); index++) {
            int first = Math.floorMod(topic.name().hashCode(), Cluster.SIZE) + index;
            orders.put(new TopicPartition(topic.name(), index), Optional.of(new NewPartitionReassignment(replicas(first))));
        }
        admin.alterPartitionReassignments(orders).all().get();
    }

    private static Catalog readCatalog(DataInputStream input) throws IOException {
        Catalog catalog = Cluster.JSON.readValue(Backup.readField(input), Catalog.class);
        if (catalog.format() != Backup.FORMAT) {
            throw new IOException("The backup is from a newer class; update the service");
        }

        return catalog;
    }

    /** The input ends only when the repository has confirmed the backup. */
    private static void requireEnd(DataInputStream input) throws IOException {
        if (input.read() >= 0) {
            throw new EOFException();
        }
    }

    private static void compare(TopicPartition partition, Summary found, Summary expected) throws IOException {
        if (!found.equals(expected)) {
            throw new IOException("The partition %s differs from the backup: %s instead of %s".formatted(partition, found, expected));
        }
    }

    private static String describe(Catalog catalog, Map<TopicPartition, Summary> summaries) {
        long messages = summaries.values().stream().mapToLong(Summary::messages).sum();

        return "%d topics with %d messages, and %d groups; all counts and checksums match."
            .formatted(catalog.topics().size(), messages, catalog.groups().size());
    }

    /** Waits for a condition. A request that Kafka refuses counts as false. */
    private static void await(String event, Callable<Boolean> condition) throws Exception {
        long started = System.nanoTime();
        String refusal = "";
        do {
            try {
                if (condition.call()) {
                    return;
                }
            } catch (ExecutionException error) {
                refusal = " (%s)".formatted(error.getCause().getMessage());
            }

            Thread.sleep(100);
        } while (System.nanoTime() - started < PATIENCE.toNanos());

        throw new IOException("The restore has waited too long for %s%s; run the restore again".formatted(event, refusal));
    }
}
