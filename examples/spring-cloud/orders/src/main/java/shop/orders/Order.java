package shop.orders;

public record Order(String id, String sku, int quantity, long totalFen) {}
