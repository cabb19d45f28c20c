<!-- An operation's events with their time offsets, followed by its current state. -->
<script lang="ts">
  import type { Operation } from '../../api/generated';
  import { live } from '../../api/live.svelte';
  import { serverText, t, translate } from '../../i18n/index.svelte';
  import { formatOffset } from '../../model/format';
  import { displayState, eventLabel, isFinished, targetUnit } from '../../model/operation';
  import Prose from '../ui/Prose.svelte';

  let { operation }: { operation: Operation } = $props();

  const events = $derived(operation.status.events);
  const start = $derived(Date.parse(events[0]?.at ?? ''));
  const waiting = $derived(live.status?.units[targetUnit(operation) ?? '']?.waiting);
</script>

<ol aria-live="polite">
  {#each events as event, n (n)}
    {const reason = $derived(serverText(event.reason))}
    <li class={{ failed: operation.status.state === 'failed' && n === events.length - 1 }}>
      <span class="elapsed">{formatOffset(Date.parse(event.at) - start)} s</span>
      <strong>{eventLabel(t().events, event.name)}</strong>
      <!-- The request can quote a shell command, whose backticks are part of the command. -->
      <span class="muted" style:white-space="pre-wrap">{#if n === 0}{reason}{:else}<Prose text={reason} />{/if}</span>
    </li>
  {/each}
  {#if !isFinished(operation)}
    <li class="current">
      <span class="elapsed">…</span>
      <strong>{t().states[displayState(operation)]}</strong>
      <span class="muted"><Prose text={serverText(waiting) || translate(t().steps, operation.status.step?.name ?? '')} /></span>
    </li>
  {/if}
</ol>

<style>
  li {
    position: relative;
    display: grid;
    grid-template-columns: 80px 170px 1fr;
    gap: 0 var(--s3);
    padding: 5px 0 5px 20px;
  }

  li::before {
    position: absolute;
    top: 11px;
    left: 2px;
    width: 8px;
    height: 8px;
    border-radius: 50%;
    background: var(--accent);
    content: '';
  }

  li:not(:last-child)::after {
    position: absolute;
    top: 16px;
    bottom: -10px;
    left: 5px;
    width: 2px;
    background: var(--accent);
    content: '';
  }

  li.failed::before {
    border-radius: 0;
    background: var(--critical);
  }

  li.current::before {
    border: 2px solid var(--warning);
    background: none;
    animation: pulse 1s ease-in-out infinite alternate;
  }

  .elapsed {
    color: var(--muted);
    text-align: right;
    white-space: nowrap;
  }

  @keyframes pulse {
    to {
      opacity: 0.3;
    }
  }

  @media (width < 640px) {
    li {
      grid-template-columns: max-content 1fr;
    }

    li > :last-child {
      grid-column: 1 / -1;
    }
  }
</style>
