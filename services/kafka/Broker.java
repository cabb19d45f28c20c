package dujiang;

import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.nio.charset.StandardCharsets;
import java.security.GeneralSecurityException;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.stream.Collectors;
import javax.crypto.Mac;
import javax.crypto.spec.SecretKeySpec;
import javax.management.JMException;
import javax.management.ObjectName;
import kafka.server.BrokerServer;
import kafka.server.KafkaConfig;
import kafka.server.KafkaRaftServer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.utils.Time;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.image.MetadataImage;
import org.apache.kafka.metadata.BrokerState;
import org.apache.kafka.metadata.PartitionRegistration;
import org.apache.kafka.metadata.Replicas;
import org.apache.kafka.storage.internals.log.LogCleaner;
import org.apache.kafka.storage.internals.log.UnifiedLog;

/** The Kafka server in this JVM, and its view of the cluster. Reading that view needs no request, so works without a majority. */
final class Broker {
    /** The members' account. An application's name cannot start with an underscore. */
    static final String SUPER_USER = "_member";
    static final String MIN_ISR = "min.insync.replicas";
    static final ConfigResource CLUSTER_DEFAULTS = new ConfigResource(ConfigResource.Type.BROKER, "");

    record Partition(TopicPartition name, PartitionRegistration state) {
        boolean isInSync(int member) {
            return Replicas.contains(state.isr, member);
        }
    }

    final KafkaRaftServer server;
    private final BrokerServer broker;

    Broker(KafkaConfig config) throws ReflectiveOperationException {
        server = new KafkaRaftServer(config, Time.SYSTEM);

        Field field = KafkaRaftServer.class.getDeclaredField("broker");
        field.setAccessible(true);
        broker = (BrokerServer) ((scala.Option<?>) field.get(server)).get();
    }

    /** Returns the server's settings. */
    static Properties settings(long recoveryNumber) throws IOException, GeneralSecurityException {
        Properties settings = Utils.loadProps("server.properties");
        String brokerListeners = "CLIENT://%1$s:%2$d,REPLICATION://%1$s:%3$d".formatted(Cluster.ADDRESS, Cluster.CLIENT_PORT, Cluster.REPLICATION_PORT);
        String listeners = "%s,CONTROLLER://%s:%d".formatted(brokerListeners, Cluster.ADDRESS, Cluster.CONTROLLER_PORT);
        String controllers = Cluster.ADDRESSES.stream().map(address -> address + ":" + Cluster.CONTROLLER_PORT).collect(Collectors.joining(","));

        settings.put("node.id", Integer.toString(Cluster.INDEX));
        settings.put("log.dirs", Volume.DATA.toString());
        settings.put("listeners", listeners);
        settings.put("advertised.listeners", listeners);
        settings.put("controller.quorum.bootstrap.servers", controllers);
        settings.put("super.users", "User:" + SUPER_USER);
        settings.put("listener.name.controller.plain.sasl.jaas.config", login(recoveryNumber));
        settings.put("listener.name.replication.plain.sasl.jaas.config", login(recoveryNumber));

        for (String topics : List.of("default", "offsets.topic", "transaction.state.log", "share.coordinator.state.topic")) {
            settings.put(topics + ".replication.factor", Integer.toString(Cluster.SIZE));
        }

        for (String name : List.of(MIN_ISR, "transaction.state.log.min.isr", "share.coordinator.state.topic.min.isr")) {
            settings.put(name, Integer.toString(Cluster.MAJORITY));
        }

        return settings;
    }

    /** Returns the settings of a client that signs in as the super user. */
    static Properties clientSettings(long recoveryNumber) throws GeneralSecurityException {
        Properties settings = new Properties();

        settings.put("bootstrap.servers", Cluster.ADDRESS + ":" + Cluster.REPLICATION_PORT);
        settings.put("security.protocol", "SASL_PLAINTEXT");
        settings.put("sasl.mechanism", "PLAIN");
        settings.put("sasl.jaas.config", login(recoveryNumber));
        settings.put("request.timeout.ms", "3000");
        settings.put("socket.connection.setup.timeout.ms", "2000");
        settings.put("socket.connection.setup.timeout.max.ms", "2000");
        settings.put("enable.metrics.push", "false");

        return settings;
    }

    /** The password changes with each recovery, so that a lost member that returns with its old volume cannot depose the survivor. */
    private static String login(long recoveryNumber) throws GeneralSecurityException {
        Mac mac = Mac.getInstance("HmacSHA256");
        mac.init(new SecretKeySpec(System.getenv("CLUSTER_SECRET").getBytes(StandardCharsets.UTF_8), "HmacSHA256"));
        String password = HexFormat.of().formatHex(mac.doFinal(("recovery " + recoveryNumber).getBytes(StandardCharsets.UTF_8)));

        return "org.apache.kafka.common.security.plain.PlainLoginModule required username=\"%1$s\" password=\"%2$s\" user_%1$s=\"%2$s\";"
            .formatted(SUPER_USER, password);
    }

    /** True once the broker has registered, caught up with the metadata log and loaded its partitions. */
    boolean isRunning() {
        return broker.lifecycleManager() != null && broker.brokerState() == BrokerState.RUNNING;
    }

    /** Returns the epoch of this process's registration, or -1 before the registration. */
    long epoch() {
        return broker.lifecycleManager() == null ? -1 : broker.lifecycleManager().brokerEpoch();
    }

    /** Returns the committed metadata that this member has applied. */
    MetadataImage image() {
        return broker.metadataCache() == null ? MetadataImage.EMPTY : broker.metadataCache().currentImage();
    }

    List<Partition> partitions() {
        List<Partition> partitions = new ArrayList<>();
        for (var topic : image().topics().topicsByName().values()) {
            topic.partitions().forEach((index, state) -> partitions.add(new Partition(new TopicPartition(topic.name(), index), state)));
        }

        return partitions;
    }

    /** Returns this member's copy of a partition, or null. */
    kafka.cluster.Partition partition(TopicPartition name) {
        return broker.replicaManager().onlinePartition(name).getOrElse(() -> null);
    }

    /** Returns the high watermark of a partition that this member leads. Without a follower, only a producer's write would advance it. */
    long committedOffset(TopicPartition name) throws ReflectiveOperationException {
        var partition = broker.replicaManager().getPartitionOrException(name);
        if (partition.isLeader()) {
            Method advance = kafka.cluster.Partition.class.getDeclaredMethod("maybeIncrementLeaderHW", UnifiedLog.class, long.class);
            advance.setAccessible(true);
            advance.invoke(partition, partition.localLogOrException(), System.currentTimeMillis());
        }

        return partition.localLogOrException().highWatermark();
    }

    /** Returns the part of Kafka that compacts this member's logs. */
    LogCleaner cleaner() {
        return broker.logManager().cleaner();
    }

    /** True from the start of a restore until a restore has completed. */
    boolean isRestoring() {
        return image().topics().getTopic(Restore.MARKER) != null;
    }

    long unfencedBrokers() {
        return image().cluster().brokers().values().stream().filter(registration -> !registration.fenced()).count();
    }

    int minInSyncReplicas() {
        Map<String, String> defaults = image().configs().configMapForResource(CLUSTER_DEFAULTS);

        return defaults.containsKey(MIN_ISR) ? Integer.parseInt(defaults.get(MIN_ISR)) : Cluster.MAJORITY;
    }

    /** Returns the controller's role, such as "leader", "follower" or "observer". */
    String raftState() {
        return String.valueOf(metric("kafka.server:type=raft-metrics", "current-state"));
    }

    /** Returns an attribute of one of Kafka's MBeans, or null while Kafka has not registered the MBean. */
    static Object metric(String bean, String attribute) {
        try {
            return ManagementFactory.getPlatformMBeanServer().getAttribute(new ObjectName(bean), attribute);
        } catch (JMException missing) {
            return null;
        }
    }
}
