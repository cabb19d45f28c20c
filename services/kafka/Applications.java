package dujiang;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.internals.Topic;
import org.apache.kafka.common.quota.*;
import org.apache.kafka.common.resource.*;

/** The `configure` script: makes ACLs, quotas, retention and topics agree with CLUSTER_FILE. PasswordCheck.java handles the passwords. */
record Applications(Admin admin) {
    private static final String NAME = "[A-Za-z0-9][A-Za-z0-9._-]{0,248}";
    private static final int MAX_PARTITIONS = 256;
    private static final long UNLIMITED = -1;

    static final List<String> RESERVED_TOPICS = List.of(
        Health.PROBE_TOPIC,
        Restore.MARKER,
        Topic.CLUSTER_METADATA_TOPIC_NAME,
        Topic.GROUP_METADATA_TOPIC_NAME,
        Topic.TRANSACTION_STATE_TOPIC_NAME,
        Topic.SHARE_GROUP_STATE_TOPIC_NAME);

    /** A validation error in a parameter. The tenant sees the message. */
    static final class InvalidParameter extends Exception {
        InvalidParameter(String parameter, String value, String expected) {
            super("The parameter %s has \"%s\"; write %s".formatted(parameter, value, expected));
        }
    }

    private record Pair(String key, String value) {}

    void configure(JsonNode cluster) throws Exception {
        JsonNode parameters = cluster.path("parameters");
        Set<String> users = new HashSet<>();
        cluster.path("accounts").fieldNames().forEachRemaining(users::add);

        // Removal comes first, so that no invalid parameter can delay a removal.
        removeOtherAccounts(users);

        grantRights(users, parameters);
        setQuotas(users, limit(parameters, "quota_kib_per_s", 1024));
        setRetention(limit(parameters, "retention_hours", 3_600_000), limit(parameters, "retention_mib", 1024 * 1024));
        createTopics(parameters);
    }

    /** An open connection outlives its credentials, but is useless without ACLs. */
    private void removeOtherAccounts(Set<String> users) throws Exception {
        Set<AclBinding> stale = new HashSet<>();
        Set<String> removedUsers = new HashSet<>();
        for (AclBinding acl : acls()) {
            String user = acl.entry().principal().substring("User:".length());

            if (!users.contains(user)) {
                stale.add(acl);
                removedUsers.add(user);
            }
        }

        deleteAcls(stale);
        setQuotas(removedUsers, UNLIMITED);
    }

    private void grantRights(Set<String> users, JsonNode parameters) throws Exception {
        List<Pair> prefixes = pairs(parameters, "topic_prefixes", NAME, "APPLICATION:PREFIX, such as shop:orders.");
        Set<AclBinding> wanted = new HashSet<>();
        for (String user : users) {
            wanted.addAll(rights(user, prefixes));
        }

        Set<AclBinding> existing = acls();

        // The denials come first, so that a new application never has access to the reserved topics.
        for (AclPermissionType permission : List.of(AclPermissionType.DENY, AclPermissionType.ALLOW)) {
            List<AclBinding> missing = wanted.stream().filter(acl -> acl.entry().permissionType() == permission && !existing.contains(acl)).toList();

            if (!missing.isEmpty()) {
                admin.createAcls(missing).all().get();
            }
        }

        existing.removeAll(wanted);
        deleteAcls(existing);
    }

    private static List<AclBinding> rights(String user, List<Pair> prefixes) {
        var allow = new AccessControlEntry("User:" + user, "*", AclOperation.ALL, AclPermissionType.ALLOW);
        var deny = new AccessControlEntry("User:" + user, "*", AclOperation.ALL, AclPermissionType.DENY);
        List<AclBinding> rights = new ArrayList<>();

        for (Pair prefix : prefixes) {
            if (prefix.key().equals(user)) {
                rights.add(new AclBinding(new ResourcePattern(ResourceType.TOPIC, prefix.value(), PatternType.PREFIXED), allow));
            }
        }

        if (rights.isEmpty()) {
            rights.add(new AclBinding(literal(ResourceType.TOPIC, "*"), allow));
        }

        rights.add(new AclBinding(literal(ResourceType.GROUP, "*"), allow));
        rights.add(new AclBinding(literal(ResourceType.TRANSACTIONAL_ID, "*"), allow));

        for (String topic : RESERVED_TOPICS) {
            rights.add(new AclBinding(literal(ResourceType.TOPIC, topic), deny));
        }

        return rights;
    }

    private static ResourcePattern literal(ResourceType type, String name) {
        return new ResourcePattern(type, name, PatternType.LITERAL);
    }

    private Set<AclBinding> acls() throws Exception {
        return new HashSet<>(admin.describeAcls(AclBindingFilter.ANY).values().get());
    }

    /** Deletes the permissions before the denials that limit them. */
    private void deleteAcls(Set<AclBinding> acls) throws Exception {
        for (AclPermissionType permission : List.of(AclPermissionType.ALLOW, AclPermissionType.DENY)) {
            List<AclBindingFilter> filters = acls.stream().filter(acl -> acl.entry().permissionType() == permission).map(AclBinding::toFilter).toList();

            if (!filters.isEmpty()) {
                admin.deleteAcls(filters).all().get();
            }
        }
    }

    private void setQuotas(Set<String> users, long bytesPerSecond) throws Exception {
        Double rate = bytesPerSecond == UNLIMITED ? null : Double.valueOf(bytesPerSecond);
        var rates = List.of(new ClientQuotaAlteration.Op("producer_byte_rate", rate), new ClientQuotaAlteration.Op("consumer_byte_rate", rate));

        for (String user : users) {
            var entity = new ClientQuotaEntity(Map.of(ClientQuotaEntity.USER, user));
            admin.alterClientQuotas(List.of(new ClientQuotaAlteration(entity, rates))).all().get();
        }
    }

    private void setRetention(long milliseconds, long bytes) throws Exception {
        var time = new AlterConfigOp(new ConfigEntry("log.retention.ms", Long.toString(milliseconds)), AlterConfigOp.OpType.SET);
        var size = new AlterConfigOp(new ConfigEntry("log.retention.bytes", Long.toString(bytes)), AlterConfigOp.OpType.SET);

        admin.incrementalAlterConfigs(Map.of(Broker.CLUSTER_DEFAULTS, List.of(time, size))).all().get();
    }

    /** Creates the missing topics, and adds partitions to a topic that has too few. */
    private void createTopics(JsonNode parameters) throws Exception {
        String expected = "NAME:PARTITIONS with 1 to %d partitions and each name once, such as orders:6".formatted(MAX_PARTITIONS);
        Map<String, Integer> wanted = new HashMap<>();
        for (Pair topic : pairs(parameters, "topics", "[1-9][0-9]{0,2}", expected)) {
            int partitions = Integer.parseInt(topic.value());

            if (partitions > MAX_PARTITIONS || wanted.put(topic.key(), partitions) != null) {
                throw new InvalidParameter("topics", topic.key() + ":" + partitions, expected);
            }
        }

        Set<String> existing = admin.listTopics().names().get();
        for (String name : wanted.keySet()) {
            int partitions = wanted.get(name);

            if (!existing.contains(name)) {
                admin.createTopics(List.of(new NewTopic(name, partitions, (short) Cluster.SIZE))).all().get();
            } else if (admin.describeTopics(List.of(name)).allTopicNames().get().get(name).partitions().size() < partitions) {
                admin.createPartitions(Map.of(name, NewPartitions.increaseTo(partitions))).all().get();
            }
        }
    }

    /** Parses a list such as "orders:6, payments:3". */
    private static List<Pair> pairs(JsonNode parameters, String name, String valuePattern, String expected) throws InvalidParameter {
        List<Pair> pairs = new ArrayList<>();
        for (String item : parameters.path(name).asText().split("[,\\s]+")) {
            if (item.matches(NAME + ":" + valuePattern)) {
                String[] parts = item.split(":");
                pairs.add(new Pair(parts[0], parts[1]));
            } else if (!item.isEmpty()) {
                throw new InvalidParameter(name, item, expected);
            }
        }

        return pairs;
    }

    /** Returns a parameter's number multiplied by {@code unit}, or UNLIMITED. */
    private static long limit(JsonNode parameters, String name, long unit) throws InvalidParameter {
        String text = parameters.path(name).asText();
        if (!text.matches("-1|[1-9][0-9]{0,8}")) {
            throw new InvalidParameter(name, text.replaceAll("\\s", " "), "a whole number from 1 to 999999999, or -1 for no limit");
        }

        long number = Long.parseLong(text);

        return number == UNLIMITED ? UNLIMITED : number * unit;
    }
}
