import com.alibaba.nacos.api.NacosFactory;
import com.alibaba.nacos.api.config.ConfigService;
import com.alibaba.nacos.api.config.listener.AbstractListener;
import com.alibaba.nacos.api.naming.NamingService;
import com.alibaba.nacos.api.naming.listener.NamingEvent;
import com.alibaba.nacos.api.naming.pojo.Instance;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Scanner;
import java.util.TreeMap;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;

/**
 * Uses the Nacos server at 127.0.0.1:8848 as the application "teller", and prints each result as "NAME = VALUE".
 * A line that starts with "!" asks the test to change something on the server, and waits for a line on standard input.
 */
public class Transcript {
    static final String GROUP = "DEFAULT_GROUP";
    static final Scanner TEST = new Scanner(System.in);

    public static void main(String[] arguments) throws Exception {
        Properties properties = new Properties();
        properties.putAll(Map.of("serverAddr", "127.0.0.1:8848", "username", "admin", "password", "admin"));

        configuration(NacosFactory.createConfigService(properties));
        discovery(NacosFactory.createNamingService(properties));
        Runtime.getRuntime().halt(0);
    }

    static void configuration(ConfigService config) throws Exception {
        print("missing document", () -> config.getConfig("teller.yaml", GROUP, 10_000));

        BlockingQueue<String> pushes = new LinkedBlockingQueue<>();
        config.addListener("teller.yaml", GROUP, new AbstractListener() {
            @Override
            public void receiveConfigInfo(String text) {
                pushes.add(String.valueOf(text));
            }
        });
        for (String change : List.of("set greeting: 你好", "set password: s3cret-of-teller", "remove")) {
            ask(change);
            print("push after " + change, () -> next(pushes));
            print("document after " + change, () -> config.getConfig("teller.yaml", GROUP, 10_000));
            print("other group after " + change, () -> config.getConfig("teller.yaml", "OTHER", 10_000));
        }

        print("publish metadata", () -> config.publishConfigCas("shop.Teller", "mapping", "teller", ""));
        print("read metadata", () -> config.getConfig("shop.Teller", "mapping", 10_000));
        print("remove metadata", () -> config.removeConfig("shop.Teller", "mapping"));
        print("removed metadata", () -> config.getConfig("shop.Teller", "mapping", 10_000));
        print("publish configuration", () -> config.publishConfig("other.yaml", GROUP, "a: 1"));
    }

    static void discovery(NamingService naming) throws Exception {
        print("server status", naming::getServerStatus);
        print("unknown service", () -> describe(naming.getAllInstances("unknown", false)));
        print("callee", () -> describe(naming.selectInstances("stock", true)));

        // This comes before the list of services, because the sidecar still has the previous client's registration.
        String provider = "providers:shop.Teller::";
        naming.batchRegisterInstance(provider, GROUP, List.of(instance(20880, "dubbo"), instance(50051, "tri")));
        print("batch", () -> describe(naming.getAllInstances(provider, false)));

        BlockingQueue<String> pushes = new LinkedBlockingQueue<>();
        naming.subscribe("teller", event -> pushes.add(describe(((NamingEvent) event).getInstances())));
        naming.registerInstance("teller", instance(8080, "http"));
        print("push after registration", () -> nextOtherThan(pushes, "[]"));
        print("services", () -> naming.getServicesOfServer(1, 100).getData().stream().sorted().toList());
        print("size of a page", () -> naming.getServicesOfServer(2, 1).getData().size());

        String registered = describe(naming.getAllInstances("teller", false));
        naming.deregisterInstance("teller", instance(8080, "http"));
        print("push after deregistration", () -> nextOtherThan(pushes, registered));

        print("register as another application", () -> {
            naming.registerInstance("stock", instance(8080, "http"));
            return true;
        });
    }

    static Instance instance(int port, String protocol) {
        Instance instance = new Instance();
        instance.setIp("192.0.2.1");
        instance.setPort(port);
        instance.addMetadata("protocol", protocol);
        return instance;
    }

    static String describe(List<Instance> instances) {
        return instances.stream()
            .map(instance -> List.of(instance.getServiceName(), instance.toInetAddr(), instance.getClusterName(), instance.getWeight(),
                instance.isHealthy(), instance.isEnabled(), instance.isEphemeral(), new TreeMap<>(instance.getMetadata())).toString())
            .sorted().toList().toString();
    }

    static String next(BlockingQueue<String> pushes) throws InterruptedException {
        String push = pushes.poll(60, TimeUnit.SECONDS);
        return push == null ? "no push" : push;
    }

    static String nextOtherThan(BlockingQueue<String> pushes, String previous) throws InterruptedException {
        String push = next(pushes);
        return push.equals(previous) ? nextOtherThan(pushes, previous) : push;
    }

    static void ask(String change) {
        System.out.println("!" + change);
        TEST.nextLine();
    }

    static void print(String name, Callable<Object> action) {
        try {
            System.out.println(name + " = " + action.call());
        } catch (Exception error) {
            System.out.println(name + " = " + error.getMessage());
        }
    }
}
