/** Creates host join tokens. The private key is generated in the browser; the server sees only a PKCS #10 request. */
import type { JoinToken, JoinTokenResponse } from './generated';
import { ApiError, send } from './http';

/** Returns the token's record and the shell command that joins a host. */
export async function createJoinToken(host: string, hours: number): Promise<{ command: string; token: JoinToken }> {
  const { request, key } = await signingRequest();
  const body = { host, ttl_s: hours * 3_600, request: `${PEM_HEADER}\n${base64(request)}\n${PEM_FOOTER}\n` };
  const { token, certificate, control } = await send<JoinTokenResponse>('POST', '/v1/tokens', body);
  const parts = [certificate.certificate, certificate.ca_certificate].map((pem) => pem.replace(/-----[^-]+-----|\s/g, ''));
  const secret = `dujiang-join-1.${[...parts, base64(key)].join('.')}`;
  const file = `${host}.token`;
  // A shell builtin writes the secret to a file, which keeps it out of the process list.
  const write = `(umask 077; echo '${secret}' > ${file})`;
  return { command: `${write} && dujiang join ${file} --control ${control.join(',')}`, token };
}

const [PEM_HEADER, PEM_FOOTER] = ['-----BEGIN CERTIFICATE REQUEST-----', '-----END CERTIFICATE REQUEST-----'];

type Bytes = number[];

const base64 = (bytes: Bytes) => btoa(String.fromCharCode(...bytes));

/** Encodes a DER value of at most 255 bytes. */
function der(tag: number, ...parts: Bytes[]): Bytes {
  const content = parts.flat();
  return [tag, ...(content.length < 128 ? [] : [0x81]), content.length, ...content];
}

const sequence = (...parts: Bytes[]) => der(0x30, ...parts);
const bits = (bytes: Bytes) => der(0x03, [0], bytes);

/** Encodes an unsigned big-endian number as a minimal DER INTEGER. */
function integer(bytes: Bytes): Bytes {
  const from = bytes.findIndex((byte) => byte !== 0);
  const trimmed = from < 0 ? [0] : bytes.slice(from);
  return der(0x02, (trimmed[0] ?? 0) < 128 ? trimmed : [0, ...trimmed]);
}

/** Algorithm identifiers: `ecPublicKey` on P-256, and `ecdsa-with-SHA256`. */
const EC_KEY = sequence([0x06, 7, 0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1], [0x06, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7]);
const ECDSA_SHA256 = sequence([0x06, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2]);

/** Generates a PKCS #8 key and a signing request. The subject is empty because the CA assigns it. */
async function signingRequest(): Promise<{ request: Bytes; key: Bytes }> {
  const { subtle } = crypto;
  // Web Crypto is available only in secure contexts.
  if (!subtle) throw new ApiError({ code: 'console.insecure_context', title: '', status: 0 });
  const pair = await subtle.generateKey({ name: 'ECDSA', namedCurve: 'P-256' }, true, ['sign']);
  const point = [...new Uint8Array(await subtle.exportKey('raw', pair.publicKey))];
  const { d = '' } = await subtle.exportKey('jwk', pair.privateKey);
  const scalar = [...atob(d.replaceAll('-', '+').replaceAll('_', '/'))].map((byte) => byte.charCodeAt(0));
  const key = sequence(integer([0]), EC_KEY, der(0x04, sequence(integer([1]), der(0x04, scalar), der(0xa1, bits(point)))));

  const requestInfo = sequence(integer([0]), sequence(), sequence(EC_KEY, bits(point)), der(0xa0));
  const signature = await subtle.sign({ name: 'ECDSA', hash: 'SHA-256' }, pair.privateKey, new Uint8Array(requestInfo));
  const [r, s] = [new Uint8Array(signature, 0, 32), new Uint8Array(signature, 32)].map((half) => integer([...half]));
  return { request: sequence(requestInfo, ECDSA_SHA256, bits(sequence(r ?? [], s ?? []))), key };
}
