package orders;

import com.zaxxer.hikari.HikariDataSource;
import java.nio.file.Files;
import javax.sql.DataSource;
import org.apache.catalina.Context;
import org.apache.catalina.startup.Tomcat;
import org.apache.catalina.valves.RemoteIpValve;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.web.context.support.AnnotationConfigWebApplicationContext;
import org.springframework.web.servlet.DispatcherServlet;
import org.springframework.web.servlet.mvc.method.annotation.RequestMappingHandlerAdapter;
import org.springframework.web.servlet.mvc.method.annotation.RequestMappingHandlerMapping;

/** Runs Spring MVC on an embedded Tomcat, behind a reverse proxy that terminates TLS. */
public class Application {
    @Bean
    public DataSource dataSource() {
        var pool = new HikariDataSource();
        pool.setJdbcUrl(System.getenv("SPRING_DATASOURCE_URL"));
        return pool;
    }

    @Bean
    public OrderController orderController(DataSource pool) {
        return new OrderController(new JdbcTemplate(pool), new TransactionTemplate(new DataSourceTransactionManager(pool)));
    }

    public static void main(String[] arguments) throws Exception {
        var beans = new AnnotationConfigWebApplicationContext();
        beans.register(Application.class, RequestMappingHandlerMapping.class, RequestMappingHandlerAdapter.class);

        var tomcat = new Tomcat();
        tomcat.setBaseDir(Files.createTempDirectory("tomcat").toString());
        tomcat.getConnector().setProperty("address", System.getenv("SERVER_ADDRESS"));
        tomcat.getConnector().setPort(Integer.parseInt(System.getenv("SERVER_PORT")));
        tomcat.getEngine().getPipeline().addValve(new RemoteIpValve());

        Context context = tomcat.addContext("", null);
        context.setRequestCharacterEncoding("UTF-8");
        Tomcat.addServlet(context, "dispatcher", new DispatcherServlet(beans)).setLoadOnStartup(1);
        context.addServletMappingDecoded("/", "dispatcher");

        tomcat.start();
        tomcat.getServer().await();
    }
}
