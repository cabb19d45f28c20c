package shop.stock;

public record Product(String sku, String name, int grams) {}
