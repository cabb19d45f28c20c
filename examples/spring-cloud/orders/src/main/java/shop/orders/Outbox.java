package shop.orders;

import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.scheduling.annotation.Async;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.stereotype.Component;

/** A transactional outbox: an event is stored with its order, and is deleted only after Kafka has acknowledged the event. */
@Component
public class Outbox {
    private final OrderMapper orders;
    private final KafkaTemplate<String, String> kafka;

    Outbox(OrderMapper orders, KafkaTemplate<String, String> kafka) {
        this.orders = orders;
        this.kafka = kafka;
    }

    @Async
    public void publish(String orderId) {
        kafka.send("orders", orderId, orderId).join();
        orders.deleteEvent(orderId);
    }

    /** Sends the events that a crash has left behind. Every instance may do so, because consumers ignore duplicates. */
    @Scheduled(fixedDelay = 10_000)
    public void publishOverdue() {
        orders.overdueEvents().forEach(this::publish);
    }
}
