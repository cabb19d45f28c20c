/** Shares server-sent event connections among tabs, because browsers allow only six HTTP/1.1 connections per origin. */

/** Sent by a tab to subscribe. `null` unsubscribes. */
export interface Subscription {
  paths: string[];
  events: string[];
}

/** An event with its unparsed data, or a connection loss. */
export type BroadcastMessage = { event: string; data: string } | 'lost';

export class Broadcast {
  private readonly subscribers = new Set<MessagePort>();
  private sources: EventSource[] = [];

  /** Accepts subscriptions from a tab. */
  accept(port: MessagePort) {
    port.onmessage = ({ data: subscription }: MessageEvent<Subscription | null>) => {
      if (subscription) {
        this.subscribers.add(port);
        // Reconnects, because a new subscriber needs the initial snapshot.
        this.open(subscription);
      } else {
        this.subscribers.delete(port);
        port.close();
        if (this.subscribers.size === 0) this.close();
      }
    };
  }

  private open({ paths, events }: Subscription) {
    this.close();
    this.sources = paths.map((path) => {
      const source = new EventSource(path);
      for (const event of events) {
        source.addEventListener(event, ({ data }: MessageEvent<string>) => this.publish({ event, data }));
      }
      // EventSource does not retry after every kind of failure, so the subscribers reconnect instead.
      source.onerror = () => {
        this.close();
        this.publish('lost');
      };
      return source;
    });
  }

  private close() {
    for (const source of this.sources) source.close();
    this.sources = [];
  }

  private publish(message: BroadcastMessage) {
    for (const port of this.subscribers) port.postMessage(message);
  }
}
