package shop.orders;

import java.util.List;
import org.apache.ibatis.annotations.Delete;
import org.apache.ibatis.annotations.Insert;
import org.apache.ibatis.annotations.Mapper;
import org.apache.ibatis.annotations.Select;

@Mapper
public interface OrderMapper {
    /** Returns false if an order with this id exists already. */
    @Insert("""
        INSERT INTO orders (id, sku, quantity, total_fen) VALUES (#{id}, #{sku}, #{quantity}, #{totalFen})
        ON CONFLICT DO NOTHING""")
    boolean insert(Order order);

    @Select("SELECT id, sku, quantity, total_fen FROM orders WHERE id = #{id}")
    Order find(String id);

    @Select("SELECT id, sku, quantity, total_fen FROM orders ORDER BY created_at")
    List<Order> findAll();

    @Insert("INSERT INTO outbox (order_id) VALUES (#{orderId})")
    void insertEvent(String orderId);

    @Delete("DELETE FROM outbox WHERE order_id = #{orderId}")
    void deleteEvent(String orderId);

    @Select("SELECT order_id FROM outbox WHERE created_at < now() - interval '10 seconds' ORDER BY created_at LIMIT 100")
    List<String> overdueEvents();
}
