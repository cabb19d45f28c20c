package greeter;

import greeter.text.Text;
import java.util.List;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

@SpringBootApplication
@RestController
public class Greeter {
    @GetMapping("/")
    List<String> greet() {
        return List.of(Text.greeting());
    }

    public static void main(String[] arguments) {
        SpringApplication.run(Greeter.class, arguments);
    }
}
