/** Sends a traced request to the example application. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';

const random = (bytes) => randomBytes(bytes).toString('hex');

/** Makes a deposit and returns its trace ID. Needs an access token in BANK_TOKEN and the platform's CA in NODE_EXTRA_CA_CERTS. */
export async function sendTracedRequest(gateway) {
  const send = async (method, path, body, headers = {}) => {
    const authorization = `Bearer ${process.env.BANK_TOKEN}`;
    const all = { authorization, 'content-type': 'application/json', 'idempotency-key': random(16), ...headers };
    const response = await fetch(`${gateway}${path}`, { method, headers: all, body: JSON.stringify(body) });
    assert(response.ok, `${method} ${path}: ${response.status}`);
    return response.json();
  };
  const customer = `browser-${random(8)}`;
  await send('PUT', `/v1/customers/${customer}`, { name: 'Li Bing' });
  const { account } = await send('POST', `/v1/customers/${customer}/accounts`, { currency: 'CNY' });
  const trace = random(16);
  // The trailing flag forces sampling (W3C Trace Context).
  const headers = { traceparent: `00-${trace}-${random(8)}-01` };
  await send('POST', `/v1/accounts/${account}/deposits`, { amount: { minor: 100, currency: 'CNY' } }, headers);
  return trace;
}
