/** Tracks user activity, so that background polling does not extend an idle session. */

/** The resolution of the server's idle timer. */
const RESOLUTION_MS = 60_000;
const INPUT_EVENTS = ['pointerdown', 'keydown', 'wheel'];

let activeAt = Date.now();

export function isUserActive(): boolean {
  return Date.now() - activeAt < RESOLUTION_MS;
}

/** Calls `notify` on user input, at most once a minute. Returns a function that stops tracking. */
export function trackActivity(notify: () => void): () => void {
  let notifiedAt = activeAt;
  const onInput = () => {
    activeAt = Date.now();
    if (activeAt - notifiedAt < RESOLUTION_MS) return;
    notifiedAt = activeAt;
    notify();
  };
  for (const type of INPUT_EVENTS) addEventListener(type, onInput, { capture: true, passive: true });
  return () => {
    for (const type of INPUT_EVENTS) removeEventListener(type, onInput, { capture: true });
  };
}
