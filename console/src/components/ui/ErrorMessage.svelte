<!-- An API error: a localized title with the server's detail or field errors. -->
<script lang="ts">
  import type { ErrorDetails } from '../../api/http';
  import { fieldLabel, serverText, t } from '../../i18n/index.svelte';
  import Prose from './Prose.svelte';

  let { problem }: { problem: ErrorDetails | null } = $props();
</script>

<div role="alert">
  {#if problem}
    <p class="error">
      <strong>{t().problems[problem.code] ?? serverText(problem.title)}</strong>
      {#each problem.errors ?? [] as { field, message }, index (index)}
        <span>{fieldLabel(field)} <code>{field}</code> <Prose text={serverText(message)} /></span>
      {:else}
        <span><Prose text={serverText(problem.detail)} /></span>
      {/each}
    </p>
  {/if}
</div>

<style>
  .error {
    margin-block: var(--s2);
    padding: var(--s2) var(--s3);
    border-left: 3px solid var(--critical);
    background: var(--critical-soft);
  }

  strong,
  span {
    display: block;
  }
</style>
