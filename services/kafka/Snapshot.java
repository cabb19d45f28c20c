package dujiang;

import dujiang.Backup.Message;
import dujiang.Backup.Summary;
import dujiang.Backup.Tally;
import java.io.IOException;
import java.io.OutputStream;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.*;
import java.util.function.BooleanSupplier;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.admin.TransactionState;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.OffsetOutOfRangeException;
import org.apache.kafka.common.record.internal.ControlRecordType;
import org.apache.kafka.common.record.internal.FileRecords;
import org.apache.kafka.common.record.internal.MemoryRecords;
import org.apache.kafka.common.record.internal.RecordBatch;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.image.MetadataImage;
import org.apache.kafka.server.storage.log.FetchIsolation;
import org.apache.kafka.storage.internals.log.UnifiedLog;

/**
 * The messages of a backup, with each transaction whole or not at all.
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
        /** The producers with a transaction that has no marker before {@link #end}. */
        final Set<Long> open = new HashSet<>();
        long end;

        Source(UnifiedLog log) {
            this.log = log;
            stable = log.lastStableOffset();
            end = stable;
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

    Snapshot(Broker broker, Admin admin) {
        this.broker = broker;
        this.admin = admin;
    }

    /** Chooses the messages, and returns the metadata that describes their topics. */
    MetadataImage take() throws Exception {
        while (true) {
            MetadataImage image = broker.image();
            openLogs(image);
            cutProducers();

            // A transaction may have written to a new partition, and a deposed leader may have given an old answer.
            long committed = admin.describeMetadataQuorum().quorumInfo().get().highWatermark();
            await("the cluster's metadata", () -> broker.image().highestOffsetAndEpoch().offset() >= committed - 1);
            if (broker.image().topics().equals(image.topics())) {
                return image;
            }

            requireTime("the topics or their leaders keep changing");
            close();
        }
    }

    private void openLogs(MetadataImage image) throws Exception {
        for (var topic : image.topics().topicsByName().values()) {
            if (Applications.RESERVED_TOPICS.contains(topic.name())) {
                continue;
            }

            for (int index : topic.partitions().keySet()) {
                TopicPartition name = new TopicPartition(topic.name(), index);
                await(name.toString(), () -> broker.partition(name) != null && broker.partition(name).topicId().contains(topic.id()));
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
            sources.values().forEach(source -> source.open.stream().filter(producer -> !quiet.contains(producer)).forEach(committing::add));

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
                    source.open.remove(producer);
                    for (var marker : batch) {
                        if (ControlRecordType.parse(marker.key()) == ControlRecordType.COMMIT && (uncut == null || uncut.contains(producer))) {
                            source.lastCommits.put(producer, marker.offset());
                            committed.add(producer);
                        }
                    }
                } else if (batch.isTransactional()) {
                    source.open.add(producer);
                }
            });
            source.end = end;
        }

        return committed;
    }

    /** Writes the chosen messages of a partition. */
    Summary copy(TopicPartition name, OutputStream output) throws IOException {
        Source source = sources.get(name);
        long first = source.log.logStartOffset();
        Tally tally = new Tally(output);

        read(source.log, first, source.end, (batch, start, aborted) -> {
            long cut = source.lastCommits.getOrDefault(batch.producerId(), source.stable);
            if (batch.isControlBatch() || batch.isTransactional() && (aborted || batch.baseOffset() >= cut)) {
                return;
            }

            for (var record : batch) {
                if (record.offset() >= start) {
                    byte[] key = Utils.toNullableArray(record.key());
                    tally.add(new Message(record.offset(), record.timestamp(), key, Utils.toNullableArray(record.value()), record.headers()));
                }
            }
        });

        if (paused.remove(name)) {
            broker.cleaner().resumeCleaning(Set.of(name));
        } else if (source.log.config().compact) {
            throw new IOException("The topic %s became compacted during the backup; run the backup again".formatted(name.topic()));
        }

        return tally.summary(first, Math.max(first, source.end));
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
    }
}
