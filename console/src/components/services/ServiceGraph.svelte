<!-- Draws callers, services, databases and topics, with the request rate and error ratio on each edge. -->
<script lang="ts">
  import { live } from '../../api/live.svelte';
  import { formatMetric, formatRate, t } from '../../i18n/index.svelte';
  import { ANONYMOUS_CALLER, type Calls, errorRatio, requestRate } from '../../model/calls';
  import { dependencyOf } from '../../model/dependencies';
  import { pathTo } from '../../model/routes';
  import { withNames } from '../../model/scope';
  import { BOX, type Point, layoutServiceMap } from '../../model/service-map';

  let { calls }: { calls: Calls[] } = $props();

  const NAME_LENGTH_MAX = 17;
  /** A wider graph shrinks to this width at most, and then scrolls. */
  const MIN_WIDTH = 900;

  const id = $props.id();
  const { width, height, nodes, edges } = $derived(layoutServiceMap(calls));
  const transform = ({ x, y }: Point) => `translate(${x + BOX.width / 2} ${y})`;
  const shorten = (text: string) => (text.length > NAME_LENGTH_MAX ? `${text.slice(0, NAME_LENGTH_MAX - 1)}…` : text);
  const box = { ...BOX, x: -BOX.width / 2, y: -BOX.height / 2 };
</script>

<!-- svelte-ignore a11y_no_noninteractive_tabindex: scrollable regions must be focusable -->
<div class="scroll" tabindex="0" role="group" aria-label={t().nav.servicemap}>
  <svg viewBox="0 0 {width} {height}" style:max-width="{width}px" style:min-width="{Math.min(width, MIN_WIDTH)}px">
    <marker {id} viewBox="0 0 8 8" refX="8" refY="4" markerWidth="6" markerHeight="6" orient="auto"><path d="M0 0 8 4 0 8Z" /></marker>
    {#each edges as { calls, label, path } (`${calls.caller} ${calls.service}`)}
      <g class={['edge small', { failing: calls.errors > 0 }]}>
        <path d={path} marker-end="url(#{id})" />
        <g transform={transform(label)}>
          <rect {...box} x={box.x + 12} width={box.width - 24} />
          <text dy="-0.2em">{formatRate(requestRate(calls))}</text>
          {#if errorRatio(calls) !== null}
            <text dy="1.1em" class="errors">{t().services.errors(formatMetric(errorRatio(calls), 'ratio'))}</text>
          {/if}
        </g>
      </g>
    {/each}
    {#each nodes as { name, ...point } (name)}
      {const label = $derived(name === ANONYMOUS_CALLER ? t().services.anonymous : withNames(name))}
      {const dependency = $derived(dependencyOf(name))}
      <g class="node" transform={transform(point)}>
        {#if dependency}
          <rect {...box} rx={dependency.kind === 'database' ? 12 : 0} />
          <text dy="-0.15em">{shorten(dependency.name || dependency.system)}</text>
          <text dy="1.2em" class="kind">{t().services.dependencies[dependency.kind]} · {shorten(dependency.system)}</text>
        {:else}
          <a href={Object.hasOwn(live.applications, name) ? pathTo('applications', name) : undefined}>
            <rect {...box} rx="4" />
            <text dy="0.35em">{shorten(label)}</text>
          </a>
        {/if}
      </g>
    {/each}
  </svg>
</div>

<style>
  .scroll {
    padding: var(--s4);
    border: 1px solid var(--border);
    border-radius: var(--radius);
    background: var(--surface);
  }
  svg {
    display: block;
    margin: auto;
  }
  text {
    fill: var(--foreground);
    text-anchor: middle;
  }
  marker {
    fill: var(--border-strong);
  }
  .edge > path {
    fill: none;
    stroke: var(--border-strong);
    stroke-width: 1.5;
  }
  .edge rect {
    fill: var(--surface);
  }
  .kind {
    fill: var(--muted);
    font-size: 10px;
  }
  .errors {
    fill: var(--muted);
  }
  .failing > path {
    stroke: var(--critical);
    stroke-dasharray: 5 3;
  }
  .failing .errors {
    fill: var(--critical);
    font-weight: 600;
  }
  .node rect {
    fill: var(--sunken);
    stroke: var(--border-strong);
  }
  .node a[href] rect {
    fill: var(--accent-soft);
    stroke: var(--accent);
  }
  .node a[href] text {
    fill: var(--accent-strong);
    font-weight: 600;
  }
</style>
