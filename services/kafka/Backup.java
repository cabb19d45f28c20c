package dujiang;

import java.io.BufferedOutputStream;
import java.io.DataInputStream;
import java.io.DataOutputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.zip.CRC32C;
import java.util.zip.CheckedOutputStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.header.Header;
import org.apache.kafka.common.header.internals.RecordHeader;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.utils.Utils;

/**
 * The `backup` script. A backup has the catalog as JSON. Then, for each partition in the catalog's order, it has the committed messages with
 * their offsets, the number -1, and a summary.
 */
record Backup(Broker broker, Admin admin, Properties clientSettings) {
    static final int FORMAT = 1;
    private static final int FIELD_BYTES_MAX = 64 << 20;
    private static final Duration STALL = Duration.ofMinutes(1);

    record Catalog(int format, List<TopicEntry> topics, Map<String, List<Position>> groups) {
        List<TopicPartition> partitions() {
            List<TopicPartition> partitions = new ArrayList<>();
            for (TopicEntry topic : topics) {
                for (int index = 0; index < topic.partitions(); index++) {
                    partitions.add(new TopicPartition(topic.name(), index));
                }
            }

            return partitions;
        }
    }

    record TopicEntry(String name, int partitions, Map<String, String> settings) {}

    /** The offset that a consumer group has committed for a partition. */
    record Position(String topic, int partition, long offset, String metadata) {}

    /** A partition's first offset, the offset of its next message, and the number and the checksum of its messages. */
    record Summary(long start, long end, long messages, long checksum) {}

    record Message(long offset, long timestamp, byte[] key, byte[] value, Header[] headers) {
        void write(DataOutputStream output) throws IOException {
            output.writeLong(offset);
            output.writeLong(timestamp);
            writeField(output, key);
            writeField(output, value);
            output.writeInt(headers.length);

            for (Header header : headers) {
                writeField(output, Utils.utf8(header.key()));
                writeField(output, header.value());
            }
        }

        /** Returns null at the end of a partition. */
        static Message read(DataInputStream input) throws IOException {
            long offset = input.readLong();
            if (offset < 0) {
                return null;
            }

            long timestamp = input.readLong();
            byte[] key = readField(input);
            byte[] value = readField(input);
            List<Header> headers = new ArrayList<>();
            for (int left = input.readInt(); left > 0; left--) {
                headers.add(new RecordHeader(Utils.utf8(readField(input)), readField(input)));
            }

            return new Message(offset, timestamp, key, value, headers.toArray(Header[]::new));
        }
    }

    /** Counts and checksums the messages that it writes. */
    static final class Tally {
        private final CRC32C checksum = new CRC32C();
        private final DataOutputStream output;
        private long messages;

        Tally(OutputStream target) {
            output = new DataOutputStream(new CheckedOutputStream(target, checksum));
        }

        void add(Message message) throws IOException {
            message.write(output);
            messages++;
        }

        Summary summary(long start, long end) {
            return new Summary(start, end, messages, checksum.getValue());
        }
    }

    static void writeField(DataOutputStream output, byte[] bytes) throws IOException {
        output.writeInt(bytes == null ? -1 : bytes.length);
        output.write(bytes == null ? new byte[0] : bytes);
    }

    static byte[] readField(DataInputStream input) throws IOException {
        int length = input.readInt();
        if (length > FIELD_BYTES_MAX) {
            throw new IOException("The backup is damaged, or is not a backup of a Kafka service; use another backup");
        }

        return length < 0 ? null : input.readNBytes(length);
    }

    void write(OutputStream target) throws Exception {
        if (broker.isRestoring()) {
            throw new IOException("A restore has not completed, so there is nothing to back up; run the restore again with --discard-current");
        }

        DataOutputStream output = new DataOutputStream(new BufferedOutputStream(target, 1 << 16));

        try (Snapshot snapshot = new Snapshot(broker, admin)) {
            var image = snapshot.take();
            List<TopicEntry> topics = new ArrayList<>();
            new TreeMap<>(image.topics().topicsByName()).forEach((name, topic) -> {
                if (!Applications.RESERVED_TOPICS.contains(name)) {
                    var settings = image.configs().configMapForResource(new ConfigResource(ConfigResource.Type.TOPIC, name));
                    topics.add(new TopicEntry(name, topic.partitions().size(), settings));
                }
            });

            Catalog catalog = new Catalog(FORMAT, topics, snapshot.groups());
            writeField(output, Cluster.JSON.writeValueAsBytes(catalog));

            for (TopicPartition partition : catalog.partitions()) {
                Summary summary = snapshot.copy(partition, output);
                output.writeLong(-1);
                writeField(output, Cluster.JSON.writeValueAsBytes(summary));
            }
        }

        output.flush();
    }

    /** Returns the topics of the applications. */
    TreeSet<String> topicNames() throws Exception {
        TreeSet<String> names = new TreeSet<>(admin.listTopics().names().get());
        Applications.RESERVED_TOPICS.forEach(names::remove);

        return names;
    }

    KafkaConsumer<byte[], byte[]> consumer() {
        Properties settings = new Properties();
        settings.putAll(clientSettings);
        settings.put("isolation.level", "read_committed");
        settings.put("auto.offset.reset", "earliest");
        settings.put("allow.auto.create.topics", "false");
        settings.put("fetch.max.wait.ms", "10");

        return new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
    }

    /** Reads a restored partition as an application would. */
    static Summary summarize(KafkaConsumer<byte[], byte[]> consumer, TopicPartition partition) throws IOException {
        List<TopicPartition> only = List.of(partition);
        consumer.assign(only);
        long start = consumer.beginningOffsets(only).get(partition);
        long end = consumer.endOffsets(only).get(partition);
        Tally tally = new Tally(OutputStream.nullOutputStream());

        consumer.seek(partition, start);
        long position = start;
        long advancedAt = System.nanoTime();

        while (position < end) {
            for (var record : consumer.poll(Duration.ofMillis(100))) {
                if (record.offset() < end) {
                    tally.add(new Message(record.offset(), record.timestamp(), record.key(), record.value(), record.headers().toArray()));
                }
            }

            if (consumer.position(partition) > position) {
                position = consumer.position(partition);
                advancedAt = System.nanoTime();
            } else if (System.nanoTime() - advancedAt > STALL.toNanos()) {
                throw new IOException("The partition %s cannot be read from offset %d; check `dujiang service status`".formatted(partition, position));
            }
        }

        return tally.summary(start, Math.max(start, end));
    }
}
