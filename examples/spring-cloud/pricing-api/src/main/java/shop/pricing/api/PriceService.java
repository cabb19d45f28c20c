package shop.pricing.api;

/** Served with Dubbo's own protocol. */
public interface PriceService {
    /** The price of one item, in fen. */
    long unitPrice(String sku);
}
