<!-- Log lines with their fields. A line expands to show long values in full, and its level, data center and trace. -->
<script lang="ts">
  import { t } from '../../i18n/index.svelte';
  import { formatTimestamp } from '../../model/format';
  import { type LogEntry, formatFieldValue, formatFields, logTone } from '../../model/log';
  import { withNames } from '../../model/scope';
  import StatusLabel from '../ui/StatusLabel.svelte';

  interface Props {
    lines: LogEntry[];
    /** Returns the URL of a trace. */
    trace: (id: string) => string;
    /** The time of the line under the pointer. */
    hoveredTime?: number | null;
  }

  let { lines, trace, hoveredTime = $bindable(null) }: Props = $props();

  /** The details are rendered only for expanded lines. */
  let open = $state<Record<string, boolean>>({});
</script>

<ol>
  {#each lines as line (line.key)}
    {const tone = $derived(logTone(line))}
    <li onpointerenter={() => (hoveredTime = Date.parse(line.time))} onpointerleave={() => (hoveredTime = null)}>
      <details bind:open={() => open[line.key] ?? false, (isOpen) => (open[line.key] = isOpen)}>
        <summary>
          <time datetime={line.time}>{formatTimestamp(line.time)}</time>
          <span class="process">{withNames(line.process)}</span>
          <span class="message" translate="no">
            {#if tone}<StatusLabel {tone}><span class="sr-only">{line.level}</span></StatusLabel>{/if}<span class="text">{line.message}</span>
            <span class="fields">{withNames(formatFields(line))}</span>
          </span>
        </summary>
        {#if open[line.key]}
          <dl>
            {#each Object.entries({ level: line.level, dc: line.dc, unit: line.unit, ...line.fields }) as [name, value] (name)}
              {#if value !== undefined}<dt>{name}</dt>
                <dd>{formatFieldValue(value)}</dd>{/if}
            {/each}
            {#if line.trace}<dt>trace</dt>
              <dd>{line.trace} <a href={trace(line.trace)}>{t().logs.trace}</a></dd>{/if}
          </dl>
        {/if}
      </details>
    </li>
  {/each}
</ol>

<style>
  li {
    border-bottom: 1px solid var(--border);
    /* Defers the layout of off-screen lines. */
    content-visibility: auto;
    contain-intrinsic-height: auto 27px;
  }

  summary {
    display: grid;
    grid-template-columns: max-content 64px 1fr;
    gap: 0 var(--s3);
    padding: 4px 0;
    font-size: var(--small);
    list-style: none;
    cursor: pointer;
  }

  summary::-webkit-details-marker {
    display: none;
  }

  summary:hover {
    background: var(--accent-soft);
  }

  time,
  .process {
    color: var(--muted);
  }

  .process {
    overflow: hidden;
    text-overflow: ellipsis;
  }

  .message {
    min-width: 0;
    overflow-wrap: anywhere;
  }

  /* A stack trace keeps its lines. */
  details[open] .text {
    white-space: pre-wrap;
    tab-size: 4;
  }

  /* A collapsed line is cut off after two rows. */
  details:not([open]) .message {
    display: -webkit-box;
    overflow: hidden;
    -webkit-box-orient: vertical;
    -webkit-line-clamp: 2;
    line-clamp: 2;
  }

  .fields {
    margin-left: var(--s1);
    color: var(--muted);
  }

  dl {
    display: grid;
    grid-template-columns: max-content 1fr;
    gap: 0 var(--s3);
    padding: var(--s1) 0 var(--s3) var(--s4);
    font-family: var(--mono);
    font-size: var(--small);
    overflow-wrap: anywhere;
  }

  dt {
    color: var(--muted);
  }

  dd a {
    font-family: var(--font);
  }

  @media (width < 720px) {
    summary {
      grid-template-columns: max-content 1fr;
    }

    .message {
      grid-column: 1 / -1;
    }
  }
</style>
