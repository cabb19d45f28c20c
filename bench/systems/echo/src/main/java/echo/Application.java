package echo;

import org.apache.dubbo.config.annotation.DubboService;
import org.apache.dubbo.config.spring.context.annotation.EnableDubbo;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

/** The program of the Java benchmarks. Only under the name "callee" does the program provide {@link Echo}. */
@SpringBootApplication
@EnableDubbo
public class Application {
    public static void main(String[] args) {
        SpringApplication.run(Application.class, args);
    }

    @RestController
    @DubboService
    @ConditionalOnProperty(name = "spring.application.name", havingValue = "callee")
    public static class Provider implements Echo {
        @Override
        @GetMapping("/version")
        public String version() {
            return "version-0";
        }
    }
}
