<!-- Searches logs, with live tailing for relative time ranges. -->
<script lang="ts">
  import { untrack } from 'svelte';
  import { live } from '../../api/live.svelte';
  import { Query } from '../../api/request.svelte';
  import { scopes } from '../../api/scopes.svelte';
  import { type LogFilter, searchLogs } from '../../api/telemetry';
  import { t } from '../../i18n/index.svelte';
  import { type LogEntry, type LogPage, MAX_LOG_LINES, mergeLogs, toLogEntries } from '../../model/log';
  import type { TimeRange } from '../../model/range';
  import { idOf, labelOf } from '../../model/scope';
  import { buildTrace } from '../../model/trace';
  import { navigate, route, withQuery } from '../../router.svelte';
  import Loading from '../ui/Loading.svelte';
  import LogLines from './LogLines.svelte';
  import TelemetryError from './TelemetryError.svelte';
  import TelemetryWarnings from './TelemetryWarnings.svelte';
  import TraceView from './TraceView.svelte';

  /** `hoveredTime` is the time of the line under the pointer. */
  let { range, hoveredTime = $bindable() }: { range: TimeRange; hoveredTime: number | null } = $props();

  const PAGE_SIZE = 200;
  /** Tailing polls, because a stream would occupy one of the browser's six connections. */
  const TAIL_INTERVAL_MS = 2_000;
  /** Polls overlap, because lines from other data centers arrive late. */
  const OVERLAP_MS = 10_000;

  const parameter = (name: string) => route.query.get(name) ?? '';
  const filter = $derived<LogFilter>({ query: parameter('logs'), dc: parameter('dc'), unit: parameter('unit'), level: parameter('level') });
  let draft = $derived(parameter('logs'));

  /** The oldest page loaded. */
  const results = new Query<LogPage>();
  const tail = new Query<void>();
  let lines = $state.raw<LogEntry[]>([]);
  /** The time up to which lines have been loaded. */
  let until = 0;

  /** Loads the next non-empty page. A search that reaches its time limit can return an empty one. */
  const load = (before = '') =>
    results.load(async (isCurrent) => {
      // The waterfall of a trace needs all its spans at once.
      const limit = filter.query.startsWith('trace=') ? MAX_LOG_LINES : PAGE_SIZE;
      const bounds = { from: range.from, to: range.last === null ? range.to : undefined, limit, scope: scopes.selected };
      let page = await searchLogs(filter, { ...bounds, before });
      while (isCurrent() && page.lines.length === 0 && page.next) page = await searchLogs(filter, { ...bounds, before: page.next });
      if (isCurrent()) lines = mergeLogs(lines, toLogEntries(page.lines));
      return page;
    });

  function restart() {
    lines = [];
    until = live.now;
    return load();
  }

  const loadNewer = () =>
    tail.load(async (isCurrent) => {
      const [previous, now] = [until, live.now];
      const page = await searchLogs(filter, { from: previous - OVERLAP_MS, limit: MAX_LOG_LINES, scope: scopes.selected });
      if (!isCurrent()) return;
      until = now;
      const oldest = page.lines.at(-1);
      if (page.next && oldest && Date.parse(oldest.time) > previous) {
        // More lines arrived than fit in a page. Drops the older ones to avoid a hidden gap.
        lines = [];
        results.value = page;
      }
      lines = mergeLogs(lines, toLogEntries(page.lines));
    });

  // Identifies the search. The advance of a relative range does not restart it.
  const searchKey = $derived(JSON.stringify([filter, range.last ?? [range.from, range.to]]));

  $effect(() => {
    void searchKey;
    return untrack(() => {
      results.reset();
      tail.reset();
      void restart();
      if (range.last === null) return;
      const timer = setInterval(() => {
        if (document.hidden || tail.busy) return;
        if (results.value) void loadNewer();
        else if (!results.busy) void restart();
      }, TAIL_INTERVAL_MS);
      return () => clearInterval(timer);
    });
  });

  function search(event: SubmitEvent) {
    event.preventDefault();
    navigate(withQuery({ logs: draft.trim() }));
  }

  const setFilter = (name: string) => (event: Event) => navigate(withQuery({ [name]: (event.currentTarget as HTMLSelectElement).value }));
  /** Shown only when searching for exactly one trace. */
  const spans = $derived(buildTrace(lines.filter(({ trace }) => trace !== undefined && filter.query === `trace=${trace}`)));
  const trace = (id: string) => withQuery({ logs: `trace=${id}`, dc: '', unit: '', level: '' });
</script>

<TelemetryWarnings />
<section>
  <h2>{t().fields.logs}</h2>
  <form onsubmit={search}>
    <input
      type="search"
      name="logs"
      aria-label={t().logs.query}
      placeholder={t().logs.query}
      autocapitalize="none"
      spellcheck="false"
      bind:value={draft}
    />
    <button class="primary">{t().search}</button>
  </form>
  <div class="filters small">
    <label>
      {t().logs.level}
      <select value={filter.level} onchange={setFilter('level')}>
        {#each Object.entries(t().logs.levels) as [level, name] (level)}<option value={level}>{name}</option>{/each}
      </select>
    </label>
    <label>
      {t().fields.dc}
      <select value={filter.dc} onchange={setFilter('dc')}>
        <option value="">{t().logs.all}</option>
        {#each Object.keys(live.status?.agents ?? {}) as dc (dc)}<option>{dc}</option>{/each}
      </select>
    </label>
    <label>
      {t().fields.unit}
      <select value={filter.unit} onchange={setFilter('unit')}>
        <option value="">{t().logs.all}</option>
        {#each live.units as { metadata } (idOf(metadata))}<option value={idOf(metadata)}>{labelOf(metadata)}</option>{/each}
      </select>
    </label>
  </div>
  <TelemetryError problem={results.problem ?? tail.problem} signal="logs" />
  {#if spans.length > 0}<TraceView {spans} />{/if}
  {#if lines.length > 0}
    <!-- svelte-ignore a11y_no_noninteractive_tabindex: scrollable regions must be focusable -->
    <div class="lines" tabindex="0" role="region" aria-label={t().fields.logs}>
      <LogLines {lines} {trace} bind:hoveredTime />
      {#if results.value?.next && lines.length < MAX_LOG_LINES}
        <p><button type="button" disabled={results.busy} onclick={() => load(results.value?.next)}>{t().more}</button></p>
      {/if}
    </div>
    {#if range.last !== null}<p class="muted small">{t().logs.live}</p>{/if}
  {:else if results.busy || !(results.value || results.problem)}
    <Loading />
  {:else if !results.problem}
    <p class="empty">{t().logs.none}</p>
  {/if}
</section>

<style>
  section {
    min-width: 0;
  }

  form {
    display: flex;
    gap: var(--s2);
    margin: var(--s3) 0;
  }

  .filters {
    display: flex;
    flex-wrap: wrap;
    gap: var(--s2) var(--s3);
    margin-bottom: var(--s3);
    color: var(--muted);
  }

  select {
    width: auto;
    padding: 3px var(--s1);
    color: var(--foreground);
  }

  .lines {
    position: relative;
    max-height: max(420px, calc(100dvh - 300px));
    overflow-y: auto;
    border-top: 1px solid var(--border);
  }

  p {
    margin-top: var(--s3);
  }
</style>
