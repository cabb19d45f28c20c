package echo;

import feign.RequestLine;

/** The same call for Feign and for Dubbo. */
public interface Echo {
    @RequestLine("GET /version")
    String version();
}
