package dujiang;

import java.util.List;
import java.util.Map;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.PolicyViolationException;
import org.apache.kafka.server.policy.AlterConfigPolicy;
import org.apache.kafka.server.policy.CreateTopicPolicy;

/** Refuses a topic, or a change of a topic, that would weaken replication. The client receives the message of the exception. */
public final class TopicPolicy implements CreateTopicPolicy, AlterConfigPolicy {
    private static final Map<String, String> FIXED_SETTINGS = Map.of(
        Broker.MIN_ISR, Integer.toString(Cluster.MAJORITY),
        "unclean.leader.election.enable", "false",
        "flush.messages", "1");

    @Override
    public void validate(CreateTopicPolicy.RequestMetadata topic) {
        if (topic.replicationFactor() != null) {
            checkReplicationFactor(topic.replicationFactor());
        }

        if (topic.replicasAssignments() != null) {
            for (List<Integer> replicas : topic.replicasAssignments().values()) {
                checkReplicationFactor(replicas.size());
            }
        }

        checkSettings(topic.configs());
    }

    @Override
    public void validate(AlterConfigPolicy.RequestMetadata change) {
        // Only the super user may change the other kinds of resources that affect replication.
        if (change.resource().type() == ConfigResource.Type.TOPIC) {
            checkSettings(change.configs());
        }
    }

    private static void checkReplicationFactor(int factor) {
        if (factor != Cluster.SIZE) {
            throw new PolicyViolationException("The replication factor must be %d in this service; use -1 for the default".formatted(Cluster.SIZE));
        }
    }

    private static void checkSettings(Map<String, String> settings) {
        FIXED_SETTINGS.forEach((name, required) -> {
            String value = settings.get(name);

            if (value != null && !value.equalsIgnoreCase(required)) {
                throw new PolicyViolationException("%s must be %s in this service; leave the setting out".formatted(name, required));
            }
        });
    }

    @Override
    public void configure(Map<String, ?> serverSettings) {}

    @Override
    public void close() {}
}
