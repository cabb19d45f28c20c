<!-- Metrics and logs over a shared time range. The URL holds the complete view state. -->
<script lang="ts">
  import { live } from '../api/live.svelte';
  import { scopes } from '../api/scopes.svelte';
  import { SCRAPE_INTERVAL_MS } from '../api/telemetry';
  import LogExplorer from '../components/telemetry/LogExplorer.svelte';
  import MetricExplorer from '../components/telemetry/MetricExplorer.svelte';
  import TimeInput from '../components/ui/TimeInput.svelte';
  import { t } from '../i18n/index.svelte';
  import { formatTime } from '../model/format';
  import { RANGE_PRESETS, absoluteRange, parseRange } from '../model/range';
  import { navigate, route, withQuery } from '../router.svelte';

  let now = $state(live.now);
  const range = $derived(parseRange(route.query, now));
  const shown = $derived(absoluteRange(range.from, range.to));
  /** The times in the form while the user works in it. The clock does not move them. */
  let draft = $state<Record<'from' | 'to', string | null | undefined>>();
  const { from, to } = $derived(draft ?? shown);
  /** The query string for which a link was copied. */
  let shared = $state<string | null>(null);
  let hoveredTime = $state<number | null>(null);

  $effect(() => {
    const timer = setInterval(() => document.hidden || (now = live.now), SCRAPE_INTERVAL_MS);
    return () => clearInterval(timer);
  });

  $effect(() => {
    void route.query;
    draft = undefined;
  });

  function applyRange(event: SubmitEvent) {
    event.preventDefault();
    const times = [from, to].map((time) => Date.parse(time ?? ''));
    navigate(withQuery(absoluteRange(Math.min(...times), Math.max(...times))));
  }

  /** Copies a link with an absolute time range. */
  async function share() {
    await navigator.clipboard.writeText(new URL(withQuery({ ...absoluteRange(range.from, range.to), scope: scopes.selected }), location.origin).href);
    shared = route.query.toString();
  }
</script>

<h1>{t().nav.explore}</h1>
<div class="time">
  <nav aria-label={t().explore.time}>
    {#each RANGE_PRESETS as last (last)}
      <a href={withQuery({ last, from: '', to: '' })} aria-current={range.last === last ? 'true' : undefined}>{t().explore.last[last]}</a>
    {/each}
  </nav>
  <form onsubmit={applyRange} onfocusin={() => (draft ??= shown)}>
    <TimeInput label={t().explore.from} name="from" required bind:value={() => from, (next) => (draft = { from: next, to })} />
    <TimeInput label={t().explore.to} name="to" required bind:value={() => to, (next) => (draft = { from, to: next })} />
    <button>{t().apply}</button>
  </form>
  <!-- The clipboard is available only in secure contexts. -->
  {#if navigator.clipboard}<button type="button" onclick={share}>{t().explore.share}</button>{/if}
  <span class="muted small" role="status">
    {#if shared === route.query.toString()}
      {t().copied}
    {:else if range.last === null}
      {formatTime(new Date(range.from).toISOString())} – {formatTime(new Date(range.to).toISOString())}
    {/if}
  </span>
</div>
<div class="panes">
  <MetricExplorer {range} {hoveredTime} />
  <LogExplorer {range} bind:hoveredTime />
</div>

<style>
  .time,
  .time form {
    display: flex;
    flex-wrap: wrap;
    gap: var(--s2) var(--s3);
    align-items: center;
  }

  .time {
    gap: var(--s3) var(--s5);
    margin: var(--s4) 0 var(--s5);
  }

  nav {
    display: flex;
  }

  nav a {
    padding: 5px var(--s3);
    border: 1px solid var(--border-strong);
    background: var(--surface);
    color: var(--foreground);
    text-decoration: none;
    white-space: nowrap;
  }

  nav a + a {
    border-left: 0;
  }

  nav a:first-child {
    border-radius: var(--radius) 0 0 var(--radius);
  }

  nav a:last-child {
    border-radius: 0 var(--radius) var(--radius) 0;
  }

  nav a[aria-current] {
    background: var(--accent-soft);
    font-weight: 600;
  }

  form :global(:is(label, p)) {
    color: var(--muted);
    font-size: var(--small);
  }

  form > :global(div) {
    width: 200px;
    align-self: start;
  }

  .panes {
    display: grid;
    grid-template-columns: 1fr 1fr;
    gap: var(--s5);
    align-items: start;
  }

  @media (width < 1200px) {
    .panes {
      grid-template-columns: minmax(0, 1fr);
    }
  }
</style>
