package shop.stock;

import java.util.List;
import org.apache.ibatis.annotations.Insert;
import org.apache.ibatis.annotations.Mapper;
import org.apache.ibatis.annotations.Select;

@Mapper
public interface StockMapper {
    @Select("SELECT sku, name, grams FROM products WHERE sku = #{sku}")
    Product findProduct(String sku);

    @Insert("INSERT INTO shipments (order_id) VALUES (#{orderId}) ON CONFLICT DO NOTHING")
    void insertShipment(String orderId);

    @Select("SELECT order_id FROM shipments ORDER BY created_at")
    List<String> shippedOrders();
}
