/** Reactive state of API requests: `Query` for reads and `Mutation` for user actions. */
import { untrack } from 'svelte';
import { ApiError, type ErrorDetails } from './http';

/** The result of the latest read. Responses to superseded reads are discarded. */
export class Query<T> {
  value = $state.raw<T | null>(null);
  problem = $state.raw<ErrorDetails | null>(null);
  busy = $state(false);
  private generation = 0;

  /** A fetcher with side effects checks `isCurrent` before applying them. */
  async load(fetcher: (isCurrent: () => boolean) => Promise<T>): Promise<void> {
    const generation = ++this.generation;
    const isCurrent = () => generation === this.generation;
    this.busy = true;
    try {
      const value = await fetcher(isCurrent);
      if (isCurrent()) [this.value, this.problem] = [value, null];
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      if (isCurrent()) this.problem = error.problem;
    } finally {
      if (isCurrent()) this.busy = false;
    }
  }

  /** Loads now and periodically while the tab is visible. Returns a function that stops polling and resets the query. */
  poll(intervalMs: number, fetcher: () => Promise<T>): () => void {
    const refresh = () => document.hidden || this.busy || this.load(fetcher);
    untrack(refresh);
    const timer = setInterval(refresh, intervalMs);
    document.addEventListener('visibilitychange', refresh);
    return () => {
      clearInterval(timer);
      document.removeEventListener('visibilitychange', refresh);
      this.reset();
    };
  }

  reset() {
    this.generation++;
    [this.value, this.problem, this.busy] = [null, null, false];
  }
}

/** The progress and error of a user action. */
export class Mutation {
  busy = $state(false);
  problem = $state.raw<ErrorDetails | null>(null);

  /** Runs `action` unless one is in progress. Returns true on success. */
  async run(action: () => Promise<unknown>): Promise<boolean> {
    if (this.busy) return false;
    [this.busy, this.problem] = [true, null];
    try {
      await action();
      return true;
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      this.problem = error.problem;
      return false;
    } finally {
      this.busy = false;
    }
  }
}
