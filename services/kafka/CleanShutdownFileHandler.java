package org.apache.kafka.storage.internals.checkpoint;

import dujiang.Volume;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.OptionalLong;

/**
 * Takes the place of Kafka's class of the same name, which answers two questions from one file.
 *
 * <p>{@link #exists} says whether the broker may skip log recovery. This answer is the same as Kafka's.
 *
 * <p>{@link #read} gives the previous broker epoch, which proves to the controller that the broker still has all data that it acknowledged.
 * Kafka gives the proof only after a clean shutdown. After a crash of all brokers, no replica is then an eligible leader (KIP-966), and each
 * partition waits for its last leader, and elects that leader even if its volume was replaced. Our brokers flush before they acknowledge, so an
 * intact volume is proof enough: any two members can resume, and an empty member is never eligible.
 */
public class CleanShutdownFileHandler {
    public static final String CLEAN_SHUTDOWN_FILE_NAME = ".kafka_cleanshutdown";

    private final Path marker;

    public CleanShutdownFileHandler(String logDirectory) {
        marker = Path.of(logDirectory, CLEAN_SHUTDOWN_FILE_NAME);
    }

    public void write(long brokerEpoch) throws IOException {
        Volume.write(marker, "{\"version\":0,\"brokerEpoch\":" + brokerEpoch + "}");
    }

    public OptionalLong read() {
        return Volume.readNumber(Volume.BROKER_EPOCH);
    }

    public void delete() throws IOException {
        Volume.delete(marker);
    }

    public boolean exists() {
        return Files.exists(marker);
    }
}
