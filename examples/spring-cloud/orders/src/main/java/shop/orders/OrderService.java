package shop.orders;

import org.apache.dubbo.config.annotation.DubboReference;
import org.springframework.stereotype.Service;
import org.springframework.transaction.support.TransactionTemplate;
import shop.pricing.api.FreightService;
import shop.pricing.api.PriceService;

@Service
public class OrderService {
    private final StockClient stock;
    private final OrderMapper orders;
    private final Outbox outbox;
    private final TransactionTemplate transaction;

    @DubboReference(protocol = "dubbo")
    private PriceService prices;

    @DubboReference(protocol = "tri")
    private FreightService freightRates;

    OrderService(StockClient stock, OrderMapper orders, Outbox outbox, TransactionTemplate transaction) {
        this.stock = stock;
        this.orders = orders;
        this.outbox = outbox;
        this.transaction = transaction;
    }

    /** Places an order. If the id has been used before, changes nothing and returns the earlier order. */
    Order place(String id, String sku, int quantity) {
        int grams = stock.product(sku).grams() * quantity;
        long totalFen = prices.unitPrice(sku) * quantity + freightRates.freight(grams);
        Order order = new Order(id, sku, quantity, totalFen);

        boolean isNew = transaction.execute(status -> insertWithEvent(order));
        if (!isNew) {
            return orders.find(id);
        }

        outbox.publish(id);
        return order;
    }

    private boolean insertWithEvent(Order order) {
        boolean isNew = orders.insert(order);
        if (isNew) {
            orders.insertEvent(order.id());
        }
        return isNew;
    }
}
