package dujiang;

import dujiang.Backup.Message;
import dujiang.Backup.Position;
import dujiang.Backup.Summary;
import dujiang.Backup.Tally;
import java.io.IOException;
import java.io.OutputStream;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.*;
import java.util.function.BooleanSupplier;
import java.util.stream.Collectors;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.admin.TransactionState;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.OffsetOutOfRangeException;
import org.apache.kafka.common.internals.Topic;
import org.apache.kafka.common.record.internal.ControlRecordType;
import org.apache.kafka.common.record.internal.FileRecords;
import org.apache.kafka.common.record.internal.MemoryRecords;
import org.apache.kafka.common.record.internal.RecordBatch;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.coordinator.group.GroupCoordinatorRecordSerde;
import org.apache.kafka.coordinator.group.generated.CoordinatorRecordType;
import org.apache.kafka.coordinator.group.generated.OffsetCommitKey;
import org.apache.kafka.coordinator.group.generated.OffsetCommitValue;
import org.apache.kafka.image.MetadataImage;
import org.apache.kafka.server.storage.log.FetchIsolation;
import org.apache.kafka.storage.internals.log.UnifiedLog;

/**
 * The messages and the groups' offsets of a backup, with each transaction whole or not at all.
 *
 * <p>Kafka commits a transaction by writing a marker into one partition after the other. Transactions also overlap, so under load there may be
 * no set of end offsets that splits none. Each producer therefore gets its own cut, at a moment when that producer is not committing.
 * A consumer sees neither producers nor markers, so the messages come from this member's own logs.
 */
final class Snapshot implements AutoCloseable {
    private static final Duration PATIENCE = Duration.ofMinutes(2);
    private static final int READ_BYTES = 1 << 20;

    /** This member's copy of a partition. */
    private static final class Source {
        final UnifiedLog log;
        /** Each transaction with a message before this offset had ended before the search for the cuts began. */
        final long stable;
        /** For each producer, the offset of its last commit marker before its cut. */
        final Map<Long, Long> lastCommits = new HashMap<>();
        /** The producers with a transaction that has no marker before {@link #end}, and the first offset of that transaction. */
        final Map<Long, Long> open = new HashMap<>();
        /** The first offset of a transaction that was committed after its producer's cut. */
        long firstOmitted = Long.MAX_VALUE;
        long end;

        Source(UnifiedLog log) {
            this.log = log;
            stable = log.lastStableOffset();
            end = stable;
        }

        boolean isAfterCut(RecordBatch batch) {
            return batch.isTransactional() && batch.baseOffset() >= lastCommits.getOrDefault(batch.producerId(), stable);
        }
    }

    private interface Reader {
        /** {@code start} is the partition's first offset, which can be inside the batch. */
        void accept(RecordBatch batch, long start, boolean aborted) throws IOException;
    }

    private final Broker broker;
    private final Admin admin;
    private final long startedAt = System.nanoTime();
    private final Map<TopicPartition, Source> sources = new HashMap<>();
    private final Set<TopicPartition> paused = new HashSet<>();
    private final Map<OffsetCommitKey, Position> positions = new HashMap<>();

    Snapshot(Broker broker, Admin admin) {
        this.broker = broker;
        this.admin = admin;
    }

    /** Chooses the messages and the groups' offsets, and returns the metadata that describes their topics. */
    MetadataImage take() throws Exception {
        while (true) {
            MetadataImage image = broker.image();
            openLogs(image);
            Map<TopicPartition, Long> beforeCuts = highWatermarks();
            cutProducers();

            // A transaction may have written to a new partition, and a deposed leader may have given an old answer.
            long committed = admin.describeMetadataQuorum().quorumInfo().get().highWatermark();
            await("the cluster's metadata", () -> broker.image().highestOffsetAndEpoch().offset() >= committed - 1);
            if (!broker.image().topics().equals(image.topics())) {
                requireTime("the topics or their leaders keep changing");
            } else if (readPositions(beforeCuts)) {
                return image;
            } else {
                requireTime("producers that depend on each other were always committing");
            }

            close();
        }
    }

    private void openLogs(MetadataImage image) throws Exception {
        for (var topic : image.topics().topicsByName().values()) {
            if (Applications.RESERVED_TOPICS.contains(topic.name()) && !topic.name().equals(Topic.GROUP_METADATA_TOPIC_NAME)) {
                continue;
            }

            for (int index : topic.partitions().keySet()) {
                TopicPartition name = new TopicPartition(topic.name(), index);
                await(name.toString(), () -> {
                    var partition = broker.partition(name);

                    return partition != null && partition.topicId().contains(topic.id()) && partition.log().isDefined();
                });
                UnifiedLog log = broker.partition(name).localLogOrException();

                // Compaction would remove a key's message in favor of a message after the cut.
                if (log.config().compact) {
                    broker.cleaner().abortAndPauseCleaning(name);
                    paused.add(name);
                }

                sources.put(name, new Source(log));
            }
        }
    }

    /**
     * Asks for the states of the transactions between two readings of the high watermarks. The coordinator shows PREPARE_COMMIT from before the
     * first commit marker until the last marker is below its high watermark. So if a producer has another state, and no commit marker between the
     * readings, each of its transactions has all or none of its commit markers before the readings. The other producers need another round.
     */
    private void cutProducers() throws Exception {
        // Null stands for all producers.
        Set<Long> uncut = null;
        while (true) {
            Map<TopicPartition, Long> before = highWatermarks();
            var transactions = admin.listTransactions().all().get();
            Map<TopicPartition, Long> after = highWatermarks();

            scan(before, uncut);
            Set<Long> committing = scan(after, uncut);

            // A producer whose coordinator is moving is not listed, and may be committing too.
            Set<Long> quiet = new HashSet<>();
            transactions.stream().filter(listed -> listed.state() != TransactionState.PREPARE_COMMIT).forEach(listed -> quiet.add(listed.producerId()));
            sources.values().forEach(source -> source.open.keySet().stream().filter(producer -> !quiet.contains(producer)).forEach(committing::add));

            if (uncut != null) {
                committing.retainAll(uncut);
            }
            if (committing.isEmpty()) {
                return;
            }

            uncut = committing;
            requireTime("the producers with the IDs %s were always committing, or have a hanging transaction".formatted(uncut));
            Thread.sleep(10);
        }
    }

    private Map<TopicPartition, Long> highWatermarks() throws Exception {
        Map<TopicPartition, OffsetSpec> request = new HashMap<>();
        sources.keySet().forEach(name -> request.put(name, OffsetSpec.latest()));
        Map<TopicPartition, Long> offsets = new HashMap<>();
        admin.listOffsets(request).all().get().forEach((name, answer) -> offsets.put(name, answer.offset()));

        return offsets;
    }

    /** Advances each partition's end to {@code ends}, and returns the producers among {@code uncut} that have a commit marker on the way. */
    private Set<Long> scan(Map<TopicPartition, Long> ends, Set<Long> uncut) throws Exception {
        Set<Long> committed = new HashSet<>();
        for (var entry : ends.entrySet()) {
            Source source = sources.get(entry.getKey());
            long end = Math.max(source.end, entry.getValue());
            await(entry.getKey().toString(), () -> source.log.highWatermark() >= end);

            read(source.log, source.end, end, (batch, start, aborted) -> {
                long producer = batch.producerId();
                if (batch.isControlBatch()) {
                    Long first = source.open.remove(producer);
                    for (var marker : batch) {
                        if (ControlRecordType.parse(marker.key()) != ControlRecordType.COMMIT) {
                            continue;
                        }

                        if (uncut == null || uncut.contains(producer)) {
                            source.lastCommits.put(producer, marker.offset());
                            committed.add(producer);
                        } else if (first != null) {
                            source.firstOmitted = Math.min(source.firstOmitted, first);
                        }
                    }
                } else if (batch.isTransactional()) {
                    source.open.putIfAbsent(producer, batch.baseOffset());
                }
            });
            source.end = end;
        }

        return committed;
    }

    /**
     * Replays the groups' commits. A transaction's commit follows the cut of its producer. A plain commit counts only before {@code beforeCuts},
     * so the backup has what that consumer had read.
     *
     * <p>Returns false if a producer with a late cut has read the messages of an omitted transaction, or has continued from its offsets.
     * After a restore, the group would repeat or skip messages.
     */
    private boolean readPositions(Map<TopicPartition, Long> beforeCuts) throws IOException {
        var serde = new GroupCoordinatorRecordSerde();
        Set<OffsetCommitKey> omitted = new HashSet<>();
        Set<OffsetCommitKey> dependent = new HashSet<>();

        for (TopicPartition name : sources.keySet()) {
            if (!name.topic().equals(Topic.GROUP_METADATA_TOPIC_NAME)) {
                continue;
            }

            Source source = sources.get(name);
            read(source.log, 0, source.end, (batch, start, aborted) -> {
                boolean isLate = batch.baseOffset() >= beforeCuts.get(name);
                if (batch.isControlBatch() || (batch.isTransactional() ? aborted : isLate)) {
                    return;
                }

                for (var record : batch) {
                    if (record.key().getShort() != CoordinatorRecordType.OFFSET_COMMIT.id()) {
                        continue;
                    }

                    var commit = serde.deserialize(record.key(), record.value());
                    var key = (OffsetCommitKey) commit.key();
                    if (source.isAfterCut(batch)) {
                        omitted.add(key);
                    } else if (commit.value() != null && commit.value().message() instanceof OffsetCommitValue value && value.offset() >= 0) {
                        positions.put(key, new Position(key.topic(), key.partition(), value.offset(), value.metadata()));
                        Source input = sources.get(new TopicPartition(key.topic(), key.partition()));
                        if (isLate && (omitted.contains(key) || input != null && value.offset() > input.firstOmitted)) {
                            dependent.add(key);
                        }
                    } else {
                        positions.remove(key);
                    }
                }
            });
            resumeCompaction(name);
        }

        return dependent.isEmpty();
    }

    /** Returns the chosen offsets of each group. */
    Map<String, List<Position>> groups() {
        return positions.keySet().stream().collect(Collectors.groupingBy(OffsetCommitKey::group, Collectors.mapping(positions::get, Collectors.toList())));
    }

    /** Writes the chosen messages of a partition. */
    Summary copy(TopicPartition name, OutputStream output) throws IOException {
        Source source = sources.get(name);
        long first = source.log.logStartOffset();
        Tally tally = new Tally(output);

        read(source.log, first, source.end, (batch, start, aborted) -> {
            if (batch.isControlBatch() || batch.isTransactional() && aborted || source.isAfterCut(batch)) {
                return;
            }

            for (var record : batch) {
                if (record.offset() >= start) {
                    byte[] key = Utils.toNullableArray(record.key());
                    tally.add(new Message(record.offset(), record.timestamp(), key, Utils.toNullableArray(record.value()), record.headers()));
                }
            }
        });
        resumeCompaction(name);

        return tally.summary(first, Math.max(first, source.end));
    }

    private void resumeCompaction(TopicPartition name) throws IOException {
        if (paused.remove(name)) {
            broker.cleaner().resumeCleaning(Set.of(name));
        } else if (sources.get(name).log.config().compact) {
            throw new IOException("The topic %s became compacted during the backup; run the backup again".formatted(name.topic()));
        }
    }

    /** Reads the batches from {@code position} to {@code end}, except those that retention deletes meanwhile. */
    private static void read(UnifiedLog log, long position, long end, Reader reader) throws IOException {
        while ((position = Math.max(position, log.logStartOffset())) < end) {
            MemoryRecords records = fetch(log, position);
            long next = position;
            for (RecordBatch batch : records.batches()) {
                next = batch.nextOffset();
            }

            // For each producer, the first and the last offset of its aborted transactions.
            Map<Long, TreeMap<Long, Long>> aborts = new HashMap<>();
            for (var abort : log.collectAbortedTransactions(position, next)) {
                aborts.computeIfAbsent(abort.producerId(), id -> new TreeMap<>()).put(abort.firstOffset(), abort.lastOffset());
            }

            // Retention raises the first offset before it deletes a segment with its list of aborted transactions.
            long start = log.logStartOffset();
            if (next <= position && start <= position) {
                throw new IOException("The partition %s cannot be read from offset %d; check `dujiang service status`"
                    .formatted(log.topicPartition(), position));
            }

            for (RecordBatch batch : records.batches()) {
                if (batch.baseOffset() < end && batch.lastOffset() >= start) {
                    var abort = aborts.containsKey(batch.producerId()) ? aborts.get(batch.producerId()).floorEntry(batch.lastOffset()) : null;
                    reader.accept(batch, start, abort != null && abort.getValue() >= batch.lastOffset());
                }
            }

            position = next;
        }
    }

    /** Copies batches into memory, because retention can delete their file while the backup's output is slow. */
    private static MemoryRecords fetch(UnifiedLog log, long position) throws IOException {
        try {
            if (log.read(position, READ_BYTES, FetchIsolation.LOG_END, true).records instanceof FileRecords file) {
                ByteBuffer buffer = ByteBuffer.allocate(file.sizeInBytes());
                file.readInto(buffer, 0);

                return MemoryRecords.readableRecords(buffer);
            }
        } catch (OffsetOutOfRangeException deleted) {
            // The caller continues at the new first offset.
        }

        return MemoryRecords.EMPTY;
    }

    private void await(String data, BooleanSupplier hasArrived) throws IOException, InterruptedException {
        while (!hasArrived.getAsBoolean()) {
            requireTime("this member has not caught up with " + data);
            Thread.sleep(5);
        }
    }

    private void requireTime(String obstacle) throws IOException {
        if (System.nanoTime() - startedAt > PATIENCE.toNanos()) {
            throw new IOException("The backup cannot keep each transaction whole, because %s; check `dujiang service status`, and run the backup again"
                .formatted(obstacle));
        }
    }

    /** Lets compaction continue. */
    @Override
    public void close() {
        broker.cleaner().resumeCleaning(paused);
        paused.clear();
        sources.clear();
        positions.clear();
    }
}
