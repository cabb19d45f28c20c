/** An OIDC provider for tests that accepts any credentials. Prints its issuer URL and exits when stdin closes.
 * Usage: node oidc-provider.mjs CONSOLE_URL CLIENT_SECRET */
import { createServer } from 'node:http';
import Provider from 'oidc-provider';

const [consoleUrl, secret] = process.argv.slice(2);
// Keeps the library's notices off stdout.
console.info = console.warn = () => {};
const server = createServer().listen(0, '127.0.0.1', () => {
  const issuer = `http://127.0.0.1:${server.address().port}`;
  const provider = new Provider(issuer, {
    clients: [{ client_id: 'dujiang', client_secret: secret, redirect_uris: [`${consoleUrl}/signed-in`] }],
    claims: { openid: ['sub'], profile: ['preferred_username'], email: ['email'] },
    // Puts profile claims in the ID token, as most providers do.
    conformIdTokenClaims: false,
    pkce: { required: () => true },
    findAccount: (_, id) => ({
      accountId: id,
      claims: () => ({ sub: `person-${id}`, preferred_username: id, email: `${id}@bank.example` }),
    }),
  });
  server.on('request', provider.callback());
  console.log(issuer);
});
process.stdin.on('end', () => process.exit()).resume();
