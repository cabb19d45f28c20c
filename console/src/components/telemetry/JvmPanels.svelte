<!-- The charts of the JVMs that `labels` select. They appear only if an OpenTelemetry agent has reported recently. -->
<script lang="ts">
  import { Query } from '../../api/request.svelte';
  import { session } from '../../api/session.svelte';
  import { SCRAPE_INTERVAL_MS, instantQuery } from '../../api/telemetry';
  import { t } from '../../i18n/index.svelte';
  import { labelSelector, panelsOf } from '../../model/panels';
  import MetricPanels from './MetricPanels.svelte';

  let { labels }: { labels: Record<string, string> } = $props();

  const query = $derived(`count(last_over_time(jvm_thread_count${labelSelector(labels)}[30m]))`);
  const allowed = $derived(session.can('metrics.read'));
  const hasJvm = new Query<boolean>();

  $effect(() => (allowed ? hasJvm.poll(SCRAPE_INTERVAL_MS, async () => (await instantQuery(query)).result.length > 0) : undefined));
</script>

{#if hasJvm.value}<MetricPanels title={t().panels.jvm} panels={panelsOf.jvm(labels)} />{/if}
