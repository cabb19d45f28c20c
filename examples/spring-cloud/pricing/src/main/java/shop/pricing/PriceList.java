package shop.pricing;

import java.util.Map;
import org.apache.dubbo.config.annotation.DubboService;
import shop.pricing.api.PriceService;

@DubboService(protocol = "dubbo")
public class PriceList implements PriceService {
    private static final Map<String, Long> PRICES_FEN = Map.of("tea", 6800L, "pepper", 2500L);

    @Override
    public long unitPrice(String sku) {
        Long price = PRICES_FEN.get(sku);
        if (price == null) {
            throw new IllegalArgumentException(sku + " has no price");
        }
        return price;
    }
}
