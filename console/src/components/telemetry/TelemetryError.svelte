<!-- Explains a failed telemetry query: a client error in detail, anything else as an outage. -->
<script lang="ts">
  import type { ErrorDetails } from '../../api/http';
  import { t } from '../../i18n/index.svelte';
  import ErrorMessage from '../ui/ErrorMessage.svelte';

  let { problem, signal }: { problem: ErrorDetails | null; signal: 'metrics' | 'logs' | 'alerts' } = $props();

  const isClientError = $derived(problem !== null && problem.status >= 400 && problem.status < 500 && problem.status !== 404);
</script>

{#if problem && !isClientError}
  <p class="empty" role="status">{t().unavailable[signal]} {t().unavailable.impact}</p>
{:else}
  <ErrorMessage {problem} />
{/if}
