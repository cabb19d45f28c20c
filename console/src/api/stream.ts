/** A reconnecting subscription to server-sent events. */
import { Broadcast, type BroadcastMessage, type Subscription } from './broadcast';

interface Options {
  /** The endpoints. Evaluated on each reconnect, because permissions may have changed. */
  paths: () => string[];
  /** Handlers by event name. */
  handlers: Record<string, (data: unknown) => void>;
  /** Called on each connection failure. Retries continue until `close`. */
  onDisconnect: () => void;
}

/** The server sends a status event every second. */
const IDLE_TIMEOUT_MS = 5_000;
const RETRY_MS = 1_000;

export class Stream {
  private port: MessagePort | undefined;
  private timer: ReturnType<typeof setTimeout> | undefined;

  constructor(private readonly options: Options) {
    this.open();
  }

  close() {
    clearTimeout(this.timer);
    if (!this.port) return;
    this.port.onmessage = null;
    this.port.postMessage(null);
    this.port = undefined;
  }

  private open() {
    const { paths, handlers } = this.options;
    this.port = connect();
    this.port.onmessage = ({ data: message }: MessageEvent<BroadcastMessage>) => {
      if (message === 'lost') return this.fail();
      this.resetTimeout();
      handlers[message.event]?.(JSON.parse(message.data));
    };
    this.port.postMessage({ paths: paths(), events: Object.keys(handlers) } satisfies Subscription);
    this.resetTimeout();
  }

  private resetTimeout() {
    clearTimeout(this.timer);
    this.timer = setTimeout(() => this.fail(), IDLE_TIMEOUT_MS);
  }

  private fail() {
    this.close();
    this.options.onDisconnect();
    this.timer = setTimeout(() => this.open(), RETRY_MS);
  }
}

function connect(): MessagePort {
  if ('SharedWorker' in globalThis) {
    return new SharedWorker(new URL('./broadcast.worker.ts', import.meta.url), { type: 'module' }).port;
  }
  // Some mobile browsers have no shared workers.
  const { port1, port2 } = new MessageChannel();
  new Broadcast().accept(port2);
  return port1;
}
