<!-- An API error: a localized title with the server's detail or field errors. -->
<script lang="ts">
  import type { ErrorDetails } from '../../api/http';
  import { t } from '../../i18n/index.svelte';

  let { problem }: { problem: ErrorDetails | null } = $props();
</script>

<div role="alert">
  {#if problem}
    <p class="error">
      <strong>{t().problems[problem.code] ?? problem.title}</strong>
      {#each problem.errors ?? [] as { field, message }, index (index)}
        <span lang="en"><code>{field}</code> {message}</span>
      {:else}
        <span lang="en">{problem.detail}</span>
      {/each}
    </p>
  {/if}
</div>

<style>
  .error {
    padding: var(--s2) var(--s3);
    border-left: 3px solid var(--critical);
    background: var(--critical-soft);
  }

  strong,
  span {
    display: block;
  }
</style>
