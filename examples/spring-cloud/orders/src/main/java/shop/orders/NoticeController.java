package shop.orders;

import org.springframework.beans.factory.annotation.Value;
import org.springframework.cloud.context.config.annotation.RefreshScope;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

/** Shows values from Nacos, which change without a restart. The shop's name is in the shared document shop.yaml. */
@RestController
@RefreshScope
public class NoticeController {
    @Value("${shop.name:Shop}")
    private String shop;

    @Value("${orders.notice:}")
    private String notice;

    public record Notice(String shop, String notice) {}

    @GetMapping("/orders/notice")
    public Notice notice() {
        return new Notice(shop, notice);
    }
}
