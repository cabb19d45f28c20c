package shop.pricing;

import org.apache.dubbo.config.annotation.DubboService;
import shop.pricing.api.FreightService;

@DubboService(protocol = "tri")
public class FreightRates implements FreightService {
    private static final long FEN_PER_KILOGRAM = 800;

    @Override
    public long freight(int grams) {
        long startedKilograms = (grams + 999) / 1000;
        return startedKilograms * FEN_PER_KILOGRAM;
    }
}
