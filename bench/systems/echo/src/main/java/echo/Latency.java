package echo;

import feign.Feign;
import feign.Retryer;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.LongStream;
import org.apache.dubbo.config.ReferenceConfig;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

/** Times calls inside the calling JVM, one call at a time. A failed call fails the measurement. */
@RestController
public class Latency {
    private static final String DISCOVER = "nacos";

    private final DiscoveryClient discovery;
    private final Map<String, Echo> clients = new ConcurrentHashMap<>();

    Latency(DiscoveryClient discovery) {
        this.discovery = discovery;
    }

    record Result(int calls, double medianMicros) {}

    /** The protocol is "Feign" or "Dubbo". The address is HOST:PORT, or "nacos" to discover the callee. */
    @GetMapping("/latency")
    Result measure(String protocol, String address, int seconds) {
        Echo client = clients.computeIfAbsent(protocol + address, key -> protocol.equals("Feign") ? feign(address) : dubbo(address));

        LongStream.Builder durations = LongStream.builder();
        long deadline = System.nanoTime() + seconds * 1_000_000_000L;
        for (long start = System.nanoTime(); start < deadline; start = System.nanoTime()) {
            client.version();
            durations.add(System.nanoTime() - start);
        }

        long[] sorted = durations.build().sorted().toArray();
        return new Result(sorted.length, sorted[sorted.length / 2] / 1000.0);
    }

    private Echo feign(String address) {
        String url = address.equals(DISCOVER) ? discovery.getInstances("callee").get(0).getUri().toString() : "http://" + address;
        return Feign.builder().retryer(Retryer.NEVER_RETRY).target(Echo.class, url);
    }

    private Echo dubbo(String address) {
        ReferenceConfig<Echo> reference = new ReferenceConfig<>();
        reference.setInterface(Echo.class);
        reference.setScope("remote");
        reference.setRetries(0);
        reference.setTimeout(10_000);
        if (!address.equals(DISCOVER)) {
            reference.setUrl("dubbo://" + address);
        }
        return reference.get();
    }
}
