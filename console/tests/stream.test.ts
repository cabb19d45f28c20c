/** Tests the sharing and reconnection of event streams. */
import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { Broadcast } from '../src/api/broadcast';
import { Stream } from '../src/api/stream';

/** The open connections. */
const open = new Set<FakeEventSource>();

class FakeEventSource extends EventTarget {
  onerror: (() => void) | null = null;

  constructor(readonly path: string) {
    super();
    open.add(this);
  }

  close() {
    open.delete(this);
  }
}

beforeEach(() => {
  const shared = new Broadcast();
  class Worker {
    readonly port: MessagePort;

    constructor() {
      const { port1, port2 } = new MessageChannel();
      shared.accept(port2);
      this.port = port1;
    }
  }
  vi.stubGlobal('EventSource', FakeEventSource);
  vi.stubGlobal('SharedWorker', Worker);
});

afterEach(() => vi.unstubAllGlobals());

const waitFor = (check: () => void) => vi.waitFor(check, { timeout: 20_000 });
const emit = () => {
  for (const source of open) source.dispatchEvent(new MessageEvent('status', { data: '{}' }));
};

test('shares connections among tabs', async () => {
  const paths = ['/v1/status/watch', '/v1/watch'];
  const listeners = Array.from({ length: 7 }, () => vi.fn());
  const tabs = listeners.map((listener) => new Stream({ paths: () => paths, handlers: { status: listener }, onDisconnect: () => {} }));
  await waitFor(() => {
    emit();
    for (const listener of listeners) expect(listener).toHaveBeenCalledWith({});
  });
  expect([...open].map(({ path }) => path)).toEqual(paths);
  tabs.pop()?.close();
  listeners[0]?.mockClear();
  await waitFor(() => {
    emit();
    expect(listeners[0]).toHaveBeenCalled();
  });
  for (const tab of tabs) tab.close();
  await waitFor(() => expect(open.size).toBe(0));
});

test('reconnects with the current paths', async () => {
  const paths = ['/v1/status/watch', '/v1/watch'];
  const onDisconnect = vi.fn(() => paths.pop());
  const tab = new Stream({ paths: () => [...paths], handlers: { status: () => {} }, onDisconnect });
  await waitFor(() => expect(open.size).toBe(2));
  for (const source of [...open].slice(0, 1)) source.onerror?.();
  await waitFor(() => expect(onDisconnect).toHaveBeenCalledOnce());
  await waitFor(() => expect([...open].map(({ path }) => path)).toEqual(['/v1/status/watch']));
  tab.close();
  await waitFor(() => expect(open.size).toBe(0));
});
