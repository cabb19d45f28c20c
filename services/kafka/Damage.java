package dujiang;

import java.io.File;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.FileTime;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.record.internal.FileRecords;
import org.apache.kafka.common.record.internal.RecordBatch;

/**
 * Reads all logs before Kafka starts. Kafka itself would cut a log at the first damaged batch. The member could then become the leader,
 * and its peers would cut their intact logs too.
 */
final class Damage {
    /** How much older the checkpoint's offsets can be than its file. */
    private static final long CHECKPOINT_DELAY_MS = 5000;

    /** Whether a log ends with an invalid batch above its checkpoint. A power failure can do that, but so can damage to the newest messages. */
    private boolean hasTornEnd;

    /** Returns a file or directory that has lost committed data. After a torn end, the member only gives up its claim to have all data. */
    static Optional<String> find() throws IOException {
        if (!Volume.isFormatted()) {
            return Files.exists(Volume.BROKER_EPOCH) ? Optional.of("meta.properties") : Optional.empty();
        }

        Damage damage = new Damage();
        Map<String, Long> committed = committedOffsets();
        for (File log : list(Volume.DATA.toFile(), ".*-[0-9]+")) {
            committed.putIfAbsent(log.getName(), 0L);
        }

        for (var log : committed.entrySet()) {
            if (!damage.isIntact(Volume.DATA.resolve(log.getKey()).toFile(), log.getValue())) {
                return Optional.of(log.getKey());
            }
        }

        if (damage.hasTornEnd) {
            Volume.withdrawProof();
        }

        return Optional.empty();
    }

    /** Returns an offset that each log has reached, by the name of the log's directory. */
    private static Map<String, Long> committedOffsets() throws IOException {
        Map<String, Long> offsets = new HashMap<>();
        Path checkpoint = Volume.DATA.resolve("replication-offset-checkpoint");
        for (String line : Files.exists(checkpoint) ? new String(Files.readAllBytes(checkpoint)).split("\n") : new String[0]) {
            if (line.matches("[\\w.-]+ [0-9]+ [0-9]{1,18}")) {
                String[] words = line.split(" ");
                offsets.put(words[0] + "-" + words[1], Long.parseLong(words[2]));
            }
        }

        // The checkpoint can be older than the deletion of a topic.
        for (File deleted : list(Volume.DATA.toFile(), ".*\\.[0-9a-f]{32}-(delete|stray)")) {
            FileTime renamed = (FileTime) Files.getAttribute(deleted.toPath(), "unix:ctime");
            if (renamed.toMillis() + CHECKPOINT_DELAY_MS > checkpoint.toFile().lastModified()) {
                offsets.remove(deleted.getName().substring(0, deleted.getName().lastIndexOf('.')));
            }
        }

        offsets.put(Volume.METADATA_LOG.getFileName().toString(), Volume.readNumber(Volume.METADATA_OFFSET).orElse(0));

        return offsets;
    }

    private boolean isIntact(File log, long committed) throws IOException {
        // The cleaner renames its files in several steps.
        boolean wasCleaning = !list(log, ".*\\.(swap|deleted)").isEmpty();
        for (File index : list(log, "[0-9]+\\.index")) {
            if (!wasCleaning && !sibling(index, ".log").exists()) {
                return false;
            }
        }

        for (File snapshot : list(log, "[0-9-]+\\.checkpoint")) {
            if (!Scan.of(snapshot, 0).isWhole()) {
                return false;
            }
        }

        List<File> segments = list(log, "[0-9]+\\.log");
        long end = 0;
        for (File segment : segments) {
            long base = Long.parseLong(segment.getName().replace(".log", ""));
            Scan scan = Scan.of(segment, base);
            end = scan.end();

            if (segment == segments.get(segments.size() - 1)) {
                hasTornEnd |= !scan.isWhole();
            } else if (!scan.isWhole() || !wasCleaning && end < indexedEnd(segment, base)) {
                return false;
            }
        }

        return end >= committed;
    }

    /** Returns the offset after the newest message of a closed segment, according to the last entry of the segment's time index. */
    private static long indexedEnd(File segment, long base) throws IOException {
        File index = sibling(segment, ".timeindex");
        byte[] entries = index.exists() ? Files.readAllBytes(index.toPath()) : new byte[0];
        if (entries.length < 12) {
            return base;
        }

        ByteBuffer last = ByteBuffer.wrap(entries, entries.length - 12, 12);

        return last.getLong() > 0 ? base + last.getInt() + 1 : base;
    }

    /** The offset after a file's last valid batch, and whether the file has nothing else. */
    private record Scan(long end, boolean isWhole) {
        static Scan of(File file, long base) throws IOException {
            FileRecords records = FileRecords.open(file, false);
            long end = base;
            long bytes = 0;
            int epoch = RecordBatch.NO_PARTITION_LEADER_EPOCH;

            try {
                for (RecordBatch batch : records.batches()) {
                    // The checksum covers neither the offset nor the epoch.
                    if (!batch.isValid() || batch.baseOffset() < end || batch.partitionLeaderEpoch() < epoch) {
                        break;
                    }

                    end = batch.nextOffset();
                    epoch = batch.partitionLeaderEpoch();
                    bytes += batch.sizeInBytes();
                }
            } catch (KafkaException invalid) {
                Member.LOG.warn("{}: {}", file, invalid.getMessage());
            } finally {
                records.channel().close();
            }

            return new Scan(end, bytes == file.length());
        }
    }

    private static File sibling(File file, String extension) {
        return new File(file.getParent(), file.getName().replaceFirst("\\.[a-z]+$", extension));
    }

    private static List<File> list(File directory, String pattern) {
        File[] files = directory.listFiles(file -> file.getName().matches(pattern));

        return files == null ? List.of() : Arrays.stream(files).sorted().toList();
    }
}
