/** Client-side navigation with the History API. */
import { tick } from 'svelte';

let current = $state.raw(new URL(location.href));
addEventListener('popstate', () => (current = new URL(location.href)));

export const route = {
  get path() {
    return current.pathname;
  },
  get query() {
    return current.searchParams;
  },
};

/** Handles plain clicks on internal links without a page load. */
export function interceptLink(event: MouseEvent) {
  const link = (event.target as Element | null)?.closest('a');
  const href = link?.getAttribute('href');
  const plain = event.button === 0 && !event.metaKey && !event.ctrlKey && !event.shiftKey && !event.altKey;
  if (!plain || event.defaultPrevented || !href?.startsWith('/') || link?.hasAttribute('download')) return;
  event.preventDefault();
  navigate(href);
}

export function navigate(url: string) {
  const [previous, next] = [current, new URL(url, location.origin)];
  if (next.href !== previous.href) history.pushState(null, '', url);
  current = next;
  if (next.pathname === previous.pathname) return;
  scrollTo(0, 0);
  // Moves the focus for keyboard and screen reader users.
  void tick().then(() => document.getElementById('content')?.focus({ preventScroll: true }));
}

/** The current URL with changed query parameters. An empty value removes a parameter. */
export function withQuery(changes: Record<string, string>): string {
  const query = new URLSearchParams(current.searchParams);
  for (const [name, value] of Object.entries(changes)) {
    if (value) query.set(name, value);
    else query.delete(name);
  }
  const text = query.toString();
  return text ? `${current.pathname}?${text}` : current.pathname;
}
