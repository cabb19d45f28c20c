package dujiang;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.Writer;
import java.net.StandardProtocolFamily;
import java.net.UnixDomainSocketAddress;
import java.nio.channels.Channels;
import java.nio.channels.ServerSocketChannel;
import java.nio.channels.SocketChannel;
import java.nio.charset.StandardCharsets;
import java.util.Optional;
import java.util.Properties;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import kafka.server.KafkaConfig;
import org.apache.kafka.clients.admin.Admin;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Runs Kafka, and answers the class's scripts (ask.py) from the same JVM. A frozen JVM therefore fails `status`. */
public final class Member {
    static final Logger LOG = LoggerFactory.getLogger(Member.class);

    private static final ExecutorService THREADS = Executors.newCachedThreadPool();
    private static final long SHUTDOWN_TIMEOUT_MS = 15_000;

    private static volatile String startupReason = "Kafka is starting.";
    private static volatile Health health;
    private static volatile Applications applications;

    private interface Task {
        void run() throws Exception;
    }

    public static void main(String[] arguments) {
        try {
            listen();
            run(awaitUsableVolume());
        } catch (Throwable error) {
            LOG.error("Kafka cannot run", error);
            Runtime.getRuntime().halt(1);
        }
    }

    /** Returns the content of CLUSTER_FILE that permits the start. */
    private static JsonNode awaitUsableVolume() throws IOException, InterruptedException {
        while (true) {
            JsonNode cluster = Cluster.read();
            Optional<String> obstacle = Volume.obstacle(cluster);

            startupReason = obstacle.orElse("Kafka is starting.");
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

    private static void serve(SocketChannel connection) {
        try (Writer writer = Channels.newWriter(connection, StandardCharsets.UTF_8)) {
            String request = new BufferedReader(Channels.newReader(connection, StandardCharsets.UTF_8)).readLine();

            try {
                writer.write("ok\n" + answer(request));
            } catch (Exception error) {
                writer.write("error\n" + describe(error));
            }
        } catch (IOException error) {
            LOG.debug("A script ended before its answer", error);
        }
    }

    private static String answer(String request) throws Exception {
        return switch (request) {
            case "status" -> Cluster.JSON.writeValueAsString(health == null ? new Health.Status(false, false, false, startupReason, "") : health.status());
            case "metrics" -> health == null ? "" : health.metrics();
            case "configure" -> configure();
            default -> throw new IllegalArgumentException("Unknown request " + request + "; use status, metrics or configure");
        };
    }

    /** Synchronized, because a run continues here after the sidecar has killed its script. */
    private static synchronized String configure() throws Exception {
        if (applications == null) {
            throw new IllegalStateException("Kafka has not started yet");
        }

        applications.configure(Cluster.read());

        return "The accounts and parameters are applied.";
    }

    private static String describe(Throwable error) {
        Throwable cause = error instanceof ExecutionException ? error.getCause() : error;

        return cause.getMessage() == null ? cause.toString() : cause.getMessage();
    }
}
