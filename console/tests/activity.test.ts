/** Tests that background requests do not extend an idle session. */
import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { trackActivity } from '../src/api/activity';
import { get } from '../src/api/http';

const MINUTE_MS = 60_000;
const page = new EventTarget();
let sent = new Headers();

beforeEach(() => {
  vi.useFakeTimers({ toFake: ['Date'] });
  vi.stubGlobal('addEventListener', page.addEventListener.bind(page));
  vi.stubGlobal('removeEventListener', page.removeEventListener.bind(page));
  vi.stubGlobal('fetch', (_: string, { headers }: { headers: Headers }) => {
    sent = headers;
    return Promise.resolve(new Response('{}'));
  });
});

afterEach(() => {
  vi.useRealTimers();
  vi.unstubAllGlobals();
});

test('marks requests of an idle user', async () => {
  const notify = vi.fn();
  const stop = trackActivity(notify);
  const extendsSession = async () => {
    await get('/v1/status');
    return !sent.has('dujiang-unattended');
  };
  expect(await extendsSession()).toBe(true);
  vi.setSystemTime(Date.now() + MINUTE_MS);
  expect(await extendsSession()).toBe(false);
  // Notifications are throttled.
  for (const type of ['keydown', 'wheel', 'pointerdown']) page.dispatchEvent(new Event(type));
  expect(notify).toHaveBeenCalledOnce();
  expect(await extendsSession()).toBe(true);
  stop();
  vi.setSystemTime(Date.now() + MINUTE_MS);
  page.dispatchEvent(new Event('keydown'));
  expect(notify).toHaveBeenCalledOnce();
});
