<!-- An amount against its limit, as text and as a bar. -->
<script lang="ts">
  import { t } from '../../i18n/index.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';

  /** `limit` is `undefined` if there is none, and `null` if it is unknown. */
  let { used, limit, text }: { used: number; limit: number | null | undefined; text?: string } = $props();

  const full = $derived(limit != null && used > 0 && used >= limit);
  const label = $derived(text ?? `${used} / ${limit === null ? t().values.unknown : (limit ?? t().cloud.unlimited)}`);
</script>

<span class="nowrap">
  {#if full || limit === null}<StatusLabel tone="warning">{label}</StatusLabel>{:else}{label}{/if}
</span>
{#if limit != null}
  <div class="track" aria-hidden="true"><div class={{ full }} style:width="{Math.min(100, (100 * used) / limit || 0)}%"></div></div>
{/if}

<style>
  .track {
    height: 6px;
    margin-top: var(--s1);
    overflow: hidden;
    border-radius: 3px;
    background: var(--border);
  }
  .track div {
    height: 100%;
    background: var(--accent);
  }
  .track .full {
    background: var(--warning);
  }
</style>
