<!-- A time series chart with a pointer and keyboard cursor, and drag-to-zoom. -->
<script lang="ts">
  import type { ECharts } from 'echarts/core';
  import { CHART_MARGIN, chartOptions, readStyle } from '../../model/chart';
  import { formatTime } from '../../model/format';
  import { type ChartData, axisTicks } from '../../model/series';
  import { theme } from '../../theme.svelte';

  interface Props {
    data: ChartData;
    label: string;
    format: (value: number) => string;
    /** The step under the cursor. */
    cursor?: number | null;
    /** Index of the highlighted series. */
    highlighted?: number | null;
    /** Base of the axis ticks: 1,024 for bytes. */
    base?: number;
    height?: number;
    onselect?: (from: number, to: number) => void;
  }

  let { data, label, format, cursor = $bindable(null), highlighted = null, base = 1_000, height = 240, onselect }: Props = $props();

  /** A shorter drag counts as a click. */
  const MIN_DRAG_PX = 6;

  let width = $state(0);
  let canvas = $state<HTMLElement | null>(null);
  let chart = $state.raw<ECharts | null>(null);
  let dragStart = $state<number | null>(null);

  const inner = $derived(Math.max(1, width - CHART_MARGIN.left - CHART_MARGIN.right));
  const baseline = $derived(height - CHART_MARGIN.bottom);
  const last = $derived(Math.max(1, data.count - 1));
  const ticks = $derived(axisTicks(data.series, height < 120 ? 2 : 4, base));
  const [low, high] = $derived([ticks[0] ?? 0, ticks.at(-1) ?? 1]);

  const x = (step: number) => CHART_MARGIN.left + (step / last) * inner;
  const y = (value: number) => baseline - ((value - low) / (high - low || 1)) * (baseline - CHART_MARGIN.top);
  const timeOf = (step: number) => data.from + step * data.step;

  $effect(() => {
    const element = canvas;
    if (!element) return;
    let destroyed = false;
    void import('./echarts').then(({ init }) => {
      if (!destroyed) chart = init(element, null, { width, height });
    });
    return () => {
      destroyed = true;
      chart?.dispose();
      chart = null;
    };
  });

  $effect(() => {
    const [instance, element, size] = [chart, canvas, { width, height }];
    const all = { data, ticks, format, highlighted, width, theme: theme.current };
    if (!instance || !element) return;
    // Waits a frame, so that a theme change has been applied.
    const frame = requestAnimationFrame(() => {
      instance.resize(size);
      instance.setOption(chartOptions({ ...all, style: readStyle(element) }), { notMerge: true });
    });
    return () => cancelAnimationFrame(frame);
  });

  function stepAt(event: PointerEvent): number {
    const left = (event.currentTarget as Element).getBoundingClientRect().left;
    return Math.min(last, Math.max(0, Math.round(((event.clientX - left - CHART_MARGIN.left) / inner) * last)));
  }

  function startDrag(event: PointerEvent) {
    if (!onselect || event.button !== 0) return;
    (event.currentTarget as Element).setPointerCapture(event.pointerId);
    dragStart = stepAt(event);
  }

  function endDrag() {
    if (dragStart !== null && cursor !== null && Math.abs(x(cursor) - x(dragStart)) >= MIN_DRAG_PX) {
      onselect?.(timeOf(Math.min(dragStart, cursor)), timeOf(Math.max(dragStart, cursor)));
    }
    dragStart = null;
  }

  function moveCursor(event: KeyboardEvent) {
    const from = cursor ?? last;
    const page = Math.ceil(last / 10);
    const next = {
      ArrowLeft: from - 1,
      ArrowRight: from + 1,
      PageDown: from - page,
      PageUp: from + page,
      Home: 0,
      End: last,
      Escape: null,
    }[event.key];
    if (next === undefined) return;
    event.preventDefault();
    cursor = next === null ? null : Math.min(last, Math.max(0, next));
  }
</script>

<div
  class="chart"
  role="slider"
  tabindex="0"
  aria-label={label}
  aria-valuemin={0}
  aria-valuemax={last}
  aria-valuenow={cursor ?? last}
  aria-valuetext={formatTime(new Date(timeOf(cursor ?? last)).toISOString())}
  bind:clientWidth={width}
  onkeydown={moveCursor}
  onpointerdown={startDrag}
  onpointermove={(event) => (cursor = stepAt(event))}
  onpointerup={endDrag}
  onpointerleave={() => dragStart === null && (cursor = null)}
>
  {#if width > 0}
    <div class="plot" bind:this={canvas} aria-hidden="true"></div>
    <svg {width} {height} aria-hidden="true">
      {#if dragStart !== null && cursor !== null}
        <rect
          class="selection"
          x={x(Math.min(dragStart, cursor))}
          y={CHART_MARGIN.top}
          width={Math.abs(x(cursor) - x(dragStart))}
          height={baseline - CHART_MARGIN.top}
        />
      {/if}
      {#if cursor !== null}
        <path class="cursor" d="M{x(cursor)} {CHART_MARGIN.top}V{baseline}" />
        {#each data.series as { values }, n (n)}
          {const value = $derived(values[cursor] ?? null)}
          {#if value !== null}<circle
              class={[`c${n % 7}`, { dimmed: highlighted !== null && highlighted !== n }]}
              cx={x(cursor)}
              cy={y(value)}
              r="3"
            />{/if}
        {/each}
      {/if}
    </svg>
  {/if}
</div>

<style>
  .chart {
    position: relative;
    min-width: 0;
    overflow: hidden;
    touch-action: pan-y;
    user-select: none;
  }

  .plot {
    position: absolute;
    inset: 0;
  }

  /* The cursor overlay. */
  svg {
    position: relative;
    display: block;
  }

  .dimmed {
    opacity: 0.15;
  }

  .cursor {
    stroke: var(--border-strong);
    stroke-dasharray: 2 2;
  }

  .selection {
    fill: var(--accent-soft);
    opacity: 0.6;
  }

  circle {
    fill: var(--series);
  }
</style>
