package shop.orders;

import feign.FeignException;
import java.util.List;
import org.apache.dubbo.rpc.RpcException;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.http.HttpStatus;
import org.springframework.http.ProblemDetail;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PutMapping;
import org.springframework.web.bind.annotation.RequestBody;
import org.springframework.web.bind.annotation.RequestMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.server.ResponseStatusException;

@RestController
@RequestMapping("/orders")
public class OrderController {
    private static final Logger LOG = LoggerFactory.getLogger(OrderController.class);
    private static final int MAX_QUANTITY = 100;

    private final OrderService service;
    private final OrderMapper orders;

    OrderController(OrderService service, OrderMapper orders) {
        this.service = service;
        this.orders = orders;
    }

    record Item(String sku, int quantity) {}

    /** The client chooses the id, so that a request is safe to repeat. */
    @PutMapping("/{id}")
    Order place(@PathVariable String id, @RequestBody Item item) {
        if (item.sku() == null || item.quantity() < 1 || item.quantity() > MAX_QUANTITY) {
            throw new ResponseStatusException(HttpStatus.BAD_REQUEST, "An order needs a sku, and a quantity from 1 to " + MAX_QUANTITY);
        }

        Order order = service.place(id, item.sku(), item.quantity());
        if (!item.equals(new Item(order.sku(), order.quantity()))) {
            throw new ResponseStatusException(HttpStatus.CONFLICT, "A different order has the id " + id);
        }
        return order;
    }

    @GetMapping
    List<Order> list() {
        return orders.findAll();
    }

    @ExceptionHandler(FeignException.NotFound.class)
    ProblemDetail unknownProduct() {
        return ProblemDetail.forStatusAndDetail(HttpStatus.BAD_REQUEST, "There is no such product");
    }

    @ExceptionHandler({FeignException.class, RpcException.class})
    ProblemDetail failedCall(RuntimeException error) {
        LOG.error("A service call failed", error);
        return ProblemDetail.forStatusAndDetail(HttpStatus.BAD_GATEWAY, error.getMessage());
    }
}
