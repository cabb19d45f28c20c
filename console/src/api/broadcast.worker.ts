/** Shared worker that holds the event connections of all tabs. */
import { Broadcast } from './broadcast';

const broadcast = new Broadcast();
addEventListener('connect', (event) => {
  for (const port of (event as MessageEvent).ports) broadcast.accept(port);
});
