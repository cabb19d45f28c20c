<!-- A status text with an icon that conveys its severity by both shape and color. -->
<script lang="ts">
  import type { Snippet } from 'svelte';
  import type { Tone } from '../../model/unit';

  let { tone, children }: { tone: Tone; children: Snippet } = $props();
</script>

<span class="status {tone}">
  <svg viewBox="0 0 10 10" aria-hidden="true">
    {#if tone === 'ok'}
      <circle cx="5" cy="5" r="3.5" />
    {:else if tone === 'warning'}
      <path d="M5 .5 9.5 5 5 9.5.5 5Z" />
    {:else}
      <path d="M5 .5 10 9.5H0Z" />
    {/if}
  </svg>
  <span>{@render children()}</span>
</span>

<style>
  .status {
    display: inline-flex;
    gap: 0.45em;
    align-items: baseline;
  }

  svg {
    flex: none;
    width: 0.75em;
    height: 0.75em;
    fill: currentcolor;
  }

  .ok svg {
    color: var(--ok);
  }

  .warning {
    color: var(--warning);
  }

  .critical {
    color: var(--critical);
    font-weight: 600;
  }
</style>
