package shop.stock;

import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.stereotype.Component;

@Component
public class OrderListener {
    private final StockMapper stock;

    OrderListener(StockMapper stock) {
        this.stock = stock;
    }

    /** An event can arrive twice. The primary key of the shipments makes the second delivery harmless. */
    @KafkaListener(topics = "orders")
    void ship(String orderId) {
        stock.insertShipment(orderId);
    }
}
