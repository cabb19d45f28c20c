package dujiang;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.util.List;
import java.util.Map;
import javax.security.auth.callback.Callback;
import javax.security.auth.callback.NameCallback;
import javax.security.auth.callback.UnsupportedCallbackException;
import javax.security.auth.login.AppConfigurationEntry;
import org.apache.kafka.common.security.auth.AuthenticateCallbackHandler;
import org.apache.kafka.common.security.plain.PlainAuthenticateCallback;
import org.apache.kafka.common.utils.Utils;

/**
 * Checks an application's SASL/PLAIN password against the accounts in CLUSTER_FILE.
 *
 * <p>SCRAM is not an option, because Kafka 4 rejects the SCRAM messages of older librdkafka releases, such as the release in Debian 12.
 */
public final class PasswordCheck implements AuthenticateCallbackHandler {
    @Override
    public void handle(Callback[] callbacks) throws IOException, UnsupportedCallbackException {
        String user = "";

        for (Callback callback : callbacks) {
            if (callback instanceof NameCallback name) {
                user = name.getDefaultName();
            } else if (callback instanceof PlainAuthenticateCallback attempt) {
                attempt.authenticated(isCorrect(user, attempt.password()));
            } else {
                throw new UnsupportedCallbackException(callback);
            }
        }
    }

    private static boolean isCorrect(String user, char[] password) throws IOException {
        JsonNode expected = Cluster.read().path("accounts").path(user);

        return !user.equals(Broker.SUPER_USER) && expected.isTextual() && Utils.isEqualConstantTime(password, expected.asText().toCharArray());
    }

    @Override
    public void configure(Map<String, ?> serverSettings, String mechanism, List<AppConfigurationEntry> loginModules) {}

    @Override
    public void close() {}
}
