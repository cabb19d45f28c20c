<!-- A waterfall of a trace's spans. -->
<script lang="ts">
  import { t } from '../../i18n/index.svelte';
  import { withNames } from '../../model/scope';
  import type { Span } from '../../model/trace';
  import StatusLabel from '../ui/StatusLabel.svelte';

  let { spans }: { spans: Span[] } = $props();

  const total = $derived(Math.max(1, ...spans.map(({ start, duration }) => start + duration)));
  const percent = (time: number) => `${(time / total) * 100}%`;
  const ms = (time: number) => (time / 1_000).toFixed(2);
</script>

<table>
  <caption>{t().trace.title}</caption>
  <thead>
    <tr>
      <th>Span</th>
      <th class="number">{t().trace.duration}</th>
      <th class="time" aria-hidden="true"></th>
    </tr>
  </thead>
  <tbody>
    {#each spans as { name, process, dc, unit, start, duration, depth, failed, details }, index (index)}
      <tr>
        <td style:padding-left="{depth * 14}px">
          <span translate="no">{withNames(name)}</span>
          <span class="muted">{withNames([process, dc, unit].filter(Boolean).join(' · '))}</span>
          {#if failed}<StatusLabel tone="critical">{t().trace.failed}</StatusLabel>{/if}
          {#each details as detail, line (line)}<div class="detail" translate="no">{detail}</div>{/each}
        </td>
        <td class="number">{ms(duration)}</td>
        <td class="time" aria-hidden="true"><i style:margin-left={percent(start)} style:width={percent(duration)}></i></td>
      </tr>
    {/each}
  </tbody>
</table>

<style>
  table {
    margin-bottom: var(--s4);
    font-size: var(--small);
  }

  caption {
    padding-bottom: var(--s2);
    text-align: left;
  }

  td {
    overflow-wrap: anywhere;
  }

  td span {
    margin-right: var(--s2);
  }

  .detail {
    color: var(--muted);
    font-family: var(--mono);
  }

  .time {
    width: 35%;
    vertical-align: middle;
  }

  i {
    display: block;
    min-width: 2px;
    height: 8px;
    background: var(--accent);
    border-radius: 1px;
  }

  @media (width < 720px) {
    .time {
      display: none;
    }
  }
</style>
