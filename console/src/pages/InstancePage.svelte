<!-- One application instance: readiness, metrics, lifecycle events and logs. -->
<script lang="ts">
  import { live } from '../api/live.svelte';
  import JvmPanels from '../components/telemetry/JvmPanels.svelte';
  import MetricPanels from '../components/telemetry/MetricPanels.svelte';
  import RecentLogs from '../components/telemetry/RecentLogs.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import Properties from '../components/ui/Properties.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import { serverText, t } from '../i18n/index.svelte';
  import { INSTANCE_TONES, processName } from '../model/application';
  import { panelsOf } from '../model/panels';
  import { pathTo } from '../model/routes';
  import { withNames } from '../model/scope';

  let { application, dc, name }: { application: string; dc: string; name: string } = $props();

  const instance = $derived(live.instances.find((other) => other.dc === dc && other.name === name));
  const spec = $derived(live.applications[application]?.spec);
  const hasSidecar = $derived(!!spec && !spec.sdk);
  const process = $derived(processName(name));
</script>

{#if instance}
  {const { state, report } = $derived(instance)}
  <h1>{t().resources.located(withNames(name), dc)}</h1>
  <StatusLabel tone={INSTANCE_TONES[state]}>{t().instances.states[state]}</StatusLabel>
  <Properties
    items={[
      [t().fields.application, application, pathTo('applications', application)],
      [t().fields.dc, dc, pathTo('datacenters', dc)],
      [t().fields.address, report?.address],
      [t().fields.revision, report?.revision],
      ['PID', report?.pid],
      [t().fields.starts, report?.starts],
      [t().fields.message, report?.ready ? null : serverText(report?.note) || null],
    ]}
  />
  {#if report?.failure}<pre lang="en">{report.failure}</pre>{/if}
  {#key hasSidecar}
    {#if report}<MetricPanels panels={panelsOf.instance(application, dc, process, report.address, hasSidecar)} />{/if}
  {/key}
  {#if report}<JvmPanels labels={{ process: application, dc, instance: report.address }} />{/if}
  <RecentLogs title={t().operations.events} query={`process=agent "${process}"`} {dc} />
  <RecentLogs query="instance={process}" {dc} />
{:else if live.status}
  <h1>{t().notFound}</h1>
{:else}
  <Loading />
{/if}
