package dujiang;

import java.nio.file.Files;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.FeatureUpdate;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.UpdateFeaturesOptions;
import org.apache.kafka.common.ElectionType;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.server.common.MetadataVersion;

/** The changes that the cluster makes to itself. The member with the active controller runs them, and each is safe to repeat. */
record Maintenance(Broker broker, Admin admin) {
    void run() throws Exception {
        if (!broker.isRunning() || !broker.raftState().equals("leader")) {
            return;
        }

        createProbeTopic();

        if (Files.exists(Volume.RECOVERING)) {
            takeOverPartitions();
        } else if (broker.minInSyncReplicas() < Cluster.MAJORITY) {
            removeTopicMinimums();
            restoreMinimum();
        } else {
            finalizeUpgrade();
        }
    }

    private void createProbeTopic() throws Exception {
        if (broker.image().topics().getTopic(Health.PROBE_TOPIC) != null || broker.unfencedBrokers() < Cluster.SIZE) {
            return;
        }

        Map<Integer, List<Integer>> assignments = new HashMap<>();
        for (int partition = 0; partition < Cluster.SIZE; partition++) {
            List<Integer> replicas = new ArrayList<>();
            for (int rank = 0; rank < Cluster.SIZE; rank++) {
                replicas.add((partition + rank) % Cluster.SIZE);
            }

            assignments.put(partition, replicas);
        }

        Map<String, String> settings = Map.of("segment.bytes", "1048576", "retention.bytes", "1048576");
        admin.createTopics(List.of(new NewTopic(Health.PROBE_TOPIC, assignments).configs(settings))).all().get();
    }

    /** Makes the survivor the leader of every partition. The replacements wait for the end of this step, so cannot win an unclean election. */
    private void takeOverPartitions() throws Exception {
        if (broker.unfencedBrokers() > 1) {
            return;
        }

        if (broker.minInSyncReplicas() > 1) {
            alterMinimum(Broker.CLUSTER_DEFAULTS, AlterConfigOp.OpType.SET, "1");
            return;
        }

        removeTopicMinimums();

        Set<TopicPartition> leaderless = new HashSet<>();
        for (Broker.Partition partition : broker.partitions()) {
            if (partition.state().leader != Cluster.INDEX) {
                leaderless.add(partition.name());
            }
        }

        if (leaderless.isEmpty()) {
            Volume.delete(Volume.RECOVERING);
            Member.LOG.warn("The survivor serves alone, and messages have one copy until a replacement has caught up");
        } else {
            Member.LOG.warn("The survivor was not in sync with these partitions, which may lose messages: {}", leaderless);
            admin.electLeaders(ElectionType.UNCLEAN, leaderless).all().get();
        }
    }

    /** Makes every topic follow the cluster's min.insync.replicas. For example, Kafka gives the transaction log its own setting. */
    private void removeTopicMinimums() throws Exception {
        for (String name : broker.image().topics().topicsByName().keySet()) {
            ConfigResource topic = new ConfigResource(ConfigResource.Type.TOPIC, name);

            if (broker.image().configs().configMapForResource(topic).containsKey(Broker.MIN_ISR)) {
                alterMinimum(topic, AlterConfigOp.OpType.DELETE, null);
            }
        }
    }

    private void restoreMinimum() throws Exception {
        if (broker.partitions().stream().allMatch(partition -> partition.state().isr.length >= Cluster.MAJORITY)) {
            alterMinimum(Broker.CLUSTER_DEFAULTS, AlterConfigOp.OpType.SET, Integer.toString(Cluster.MAJORITY));
            Member.LOG.info("A replacement has caught up, so writes with acks=all need {} copies again", Cluster.MAJORITY);
        }
    }

    private void alterMinimum(ConfigResource resource, AlterConfigOp.OpType operation, String value) throws Exception {
        AlterConfigOp change = new AlterConfigOp(new ConfigEntry(Broker.MIN_ISR, value), operation);

        admin.incrementalAlterConfigs(Map.of(resource, List.of(change))).all().get();
    }

    /** Raises the metadata version once every member runs this release and is synced. An older release cannot start afterwards. */
    private void finalizeUpgrade() throws Exception {
        MetadataVersion target = MetadataVersion.latestProduction();
        if (broker.image().features().metadataVersionOrThrow().isAtLeast(target)) {
            return;
        }

        for (var registration : broker.image().cluster().brokers().values()) {
            if (registration.fenced() || !registration.supportedFeatures().get(MetadataVersion.FEATURE_NAME).contains(target.featureLevel())) {
                return;
            }
        }

        boolean fullyReplicated = broker.partitions().stream().allMatch(partition -> partition.state().isr.length == Cluster.SIZE);
        if (fullyReplicated && Cluster.countMembers(Cluster.read(), "synced") == Cluster.SIZE) {
            FeatureUpdate update = new FeatureUpdate(target.featureLevel(), FeatureUpdate.UpgradeType.UPGRADE);

            admin.updateFeatures(Map.of(MetadataVersion.FEATURE_NAME, update), new UpdateFeaturesOptions()).all().get();
            Member.LOG.info("Finalized the upgrade to metadata version {}", target);
        }
    }
}
