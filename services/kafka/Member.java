package dujiang;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.BufferedInputStream;
import java.io.DataInputStream;
import java.io.EOFException;
import java.io.FilterOutputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.net.StandardProtocolFamily;
import java.net.UnixDomainSocketAddress;
import java.nio.channels.Channels;
import java.nio.channels.ServerSocketChannel;
import java.nio.channels.SocketChannel;
import java.util.Optional;
import java.util.Properties;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import kafka.server.KafkaConfig;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.common.utils.Utils;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Runs Kafka, and answers the class's scripts (ask.py) from the same JVM. A frozen JVM therefore fails `status`. */
public final class Member {
    static final Logger LOG = LoggerFactory.getLogger(Member.class);

    private static final ExecutorService THREADS = Executors.newCachedThreadPool();
    private static final long SHUTDOWN_TIMEOUT_MS = 15_000;

    /** The position of a member that waits with damaged files. */
    private static final String DAMAGED = "damaged";

    private static volatile Health.Status startupStatus = starting("Kafka is checking its files.");
    private static volatile Backup backup;
    private static volatile Health health;
    private static volatile Applications applications;

    private interface Task {
        void run() throws Exception;
    }

    public static void main(String[] arguments) {
        try {
            listen();
            heal();
            run(awaitUsableVolume());
        } catch (Throwable error) {
            LOG.error("Kafka cannot run", error);
            Runtime.getRuntime().halt(1);
        }
    }

    private static Health.Status starting(String reason) {
        return new Health.Status(false, false, false, false, reason, "");
    }

    /** Keeps a member with damaged files out of the cluster. Once both peers have all data, discards the files. */
    private static void heal() throws IOException, InterruptedException {
        Optional<String> damaged = Cluster.SIZE > 1 && Cluster.read().path("initialized").asBoolean() ? Damage.find() : Optional.empty();
        if (damaged.isEmpty()) {
            return;
        }

        String reason = "The files of %s are damaged, and will be replaced when both other members are synced.".formatted(damaged.get());
        LOG.warn(reason);

        for (JsonNode cluster = Cluster.read(); !Volume.missedRecovery(cluster); cluster = Cluster.read()) {
            int synced = 0;
            boolean hasBestData = true;
            for (int index = 0; index < Cluster.SIZE; index++) {
                JsonNode peer = cluster.path("members").path(index);
                if (index != Cluster.INDEX) {
                    synced += peer.path("synced").asBoolean() ? 1 : 0;
                    hasBestData &= !peer.path("has_data").asBoolean() || index > Cluster.INDEX && DAMAGED.equals(peer.path("position").asText());
                }
            }

            if (synced == Cluster.SIZE - 1) {
                Volume.discard();
                return;
            }

            // A recovery can choose this member only if no intact member is left.
            startupStatus = new Health.Status(false, false, false, hasBestData, reason, DAMAGED);
            Thread.sleep(1000);
        }
    }

    /** Returns the content of CLUSTER_FILE that permits the start. */
    private static JsonNode awaitUsableVolume() throws IOException, InterruptedException {
        while (true) {
            JsonNode cluster = Cluster.read();
            Optional<String> obstacle = Volume.obstacle(cluster);

            startupStatus = starting(obstacle.orElse("Kafka is starting."));
            if (obstacle.isEmpty()) {
                return cluster;
            }

            Thread.sleep(1000);
        }
    }

    private static void run(JsonNode cluster) throws Exception {
        long recoveryNumber = Volume.recoveryNumber(cluster);
        Properties settings = Broker.settings(recoveryNumber);
        KafkaConfig config = KafkaConfig.fromProps(settings, false);

        if (!Volume.isFormatted()) {
            Volume.format(cluster, settings);
        } else if (Volume.missedRecovery(cluster)) {
            LOG.warn("Recovery {}: this member becomes the only voter", recoveryNumber);
            Volume.becomeOnlyVoter(cluster, config);
        }

        Broker broker = new Broker(config);
        Runtime.getRuntime().addShutdownHook(new Thread(() -> stop(broker)));

        health = new Health(broker, Broker.clientSettings(recoveryNumber));
        repeat("Observing the broker", 250, health::observe);

        // This call returns when the broker has joined a majority.
        broker.server.startup();
        LOG.info("Kafka {} has started", System.getenv("ENGINE_VERSION"));

        Properties adminSettings = Broker.clientSettings(recoveryNumber);
        adminSettings.put("default.api.timeout.ms", "20000");
        Admin admin = Admin.create(adminSettings);

        applications = new Applications(admin);
        backup = new Backup(broker, admin, Broker.clientSettings(recoveryNumber));
        repeat("The write probe", 2000, health::probe);
        repeat("Maintenance", 1000, new Maintenance(broker, admin)::run);
    }

    /** Hands the partitions over to the peers. Without a majority the handover never ends, and an exit is safe because all data is flushed. */
    private static void stop(Broker broker) {
        Thread shutdown = new Thread(broker.server::shutdown);
        shutdown.start();

        try {
            shutdown.join(SHUTDOWN_TIMEOUT_MS);
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }

    /** Runs a task forever in its own thread, and logs each failure unless the failure repeats the previous one. */
    private static void repeat(String name, long pauseMs, Task task) {
        THREADS.submit(() -> {
            String previousFailure = "";

            while (true) {
                try {
                    task.run();
                    previousFailure = "";
                } catch (Exception | LinkageError error) {
                    if (!describe(error).equals(previousFailure)) {
                        LOG.warn("{} failed, and will be tried again: {}", name, describe(error));
                    }

                    previousFailure = describe(error);
                }

                Thread.sleep(pauseMs);
            }
        });
    }

    private static void listen() throws IOException {
        ServerSocketChannel listener = ServerSocketChannel.open(StandardProtocolFamily.UNIX);
        listener.bind(UnixDomainSocketAddress.of("/tmp/member.sock"));

        repeat("Accepting a script's connection", 0, () -> {
            SocketChannel connection = listener.accept();
            THREADS.execute(() -> serve(connection));
        });
    }

    /** Precedes each piece of output by a line with its length, so that ask.py can tell the output from the outcome. */
    private static final class Pieces extends FilterOutputStream {
        Pieces(OutputStream output) {
            super(output);
        }

        @Override
        public void write(byte[] bytes, int offset, int length) throws IOException {
            out.write(Utils.utf8(length + "\n"));
            out.write(bytes, offset, length);
        }
    }

    private static void serve(SocketChannel connection) {
        try (OutputStream output = Channels.newOutputStream(connection)) {
            DataInputStream input = new DataInputStream(new BufferedInputStream(Channels.newInputStream(connection), 1 << 16));
            StringBuilder request = new StringBuilder();
            for (byte next = input.readByte(); next != '\n'; next = input.readByte()) {
                request.append((char) next);
            }

            Pieces pieces = new Pieces(output);
            String outcome = "ok\n";
            String text;
            try {
                text = answer(request.toString(), input, pieces);
            } catch (Exception error) {
                outcome = "error\n";
                text = error instanceof EOFException ? "The backup is damaged or incomplete; use another backup" : describe(error);
            }

            output.write(Utils.utf8(outcome));
            pieces.write(Utils.utf8(text));
        } catch (IOException error) {
            LOG.debug("A script ended before its answer", error);
        }
    }

    private static String answer(String request, DataInputStream input, OutputStream output) throws Exception {
        return switch (request) {
            case "status" -> Cluster.JSON.writeValueAsString(health == null ? startupStatus : health.status());
            case "metrics" -> health == null ? "" : health.metrics();
            case "configure" -> configure();
            case "backup" -> {
                started(backup).write(output);
                yield "";
            }
            case "verify" -> Restore.verify(input);
            case "restore" -> restore(input);
            default -> throw new IllegalArgumentException("Unknown request " + request);
        };
    }

    private static <T> T started(T part) {
        if (part == null) {
            throw new IllegalStateException("Kafka has not started yet");
        }

        return part;
    }

    private static String restore(DataInputStream input) throws Exception {
        synchronized (started(backup)) {
            Restore restore = new Restore(backup.broker(), backup.admin(), backup);
            String summary = restore.restore(input);

            // The parameter `topics` may name topics that the backup lacks. The condition `Configured` reports an invalid parameter.
            try {
                configure();
            } catch (Applications.InvalidParameter invalid) {
                LOG.warn(invalid.getMessage());
            }

            restore.open();

            return summary;
        }
    }

    /** Synchronized, because a run continues here after the sidecar has killed its script. */
    private static synchronized String configure() throws Exception {
        started(applications).configure(Cluster.read());

        return "The accounts and parameters are applied.";
    }

    private static String describe(Throwable error) {
        Throwable cause = error instanceof ExecutionException ? error.getCause() : error;

        return cause.getMessage() == null ? cause.toString() : cause.getMessage();
    }
}
