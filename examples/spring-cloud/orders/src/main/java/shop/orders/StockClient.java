package shop.orders;

import org.springframework.cloud.openfeign.FeignClient;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PathVariable;

@FeignClient("stock")
public interface StockClient {
    record Product(String name, int grams) {}

    @GetMapping("/stock/products/{sku}")
    Product product(@PathVariable String sku);
}
