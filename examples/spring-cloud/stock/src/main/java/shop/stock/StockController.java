package shop.stock;

import java.util.List;
import org.springframework.http.ResponseEntity;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.RequestMapping;
import org.springframework.web.bind.annotation.RestController;

@RestController
@RequestMapping("/stock")
public class StockController {
    private final StockMapper stock;

    StockController(StockMapper stock) {
        this.stock = stock;
    }

    @GetMapping("/products/{sku}")
    ResponseEntity<Product> product(@PathVariable String sku) {
        return ResponseEntity.ofNullable(stock.findProduct(sku));
    }

    @GetMapping("/shipments")
    List<String> shipments() {
        return stock.shippedOrders();
    }
}
