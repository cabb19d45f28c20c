<!-- Overview tab of a machine: its DNS name, its volumes and its backups. -->
<script lang="ts">
  import { CLOUD_POLL_MS } from '../api/cloud';
  import type { Machine, Volume } from '../api/generated';
  import { Query } from '../api/request.svelte';
  import { listResources } from '../api/resources';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Properties from '../components/ui/Properties.svelte';
  import Section from '../components/ui/Section.svelte';
  import { t } from '../i18n/index.svelte';
  import type { Resource } from '../model/resource';
  import { withNames } from '../model/scope';
  import DiskOverview from './DiskOverview.svelte';
  import ResourceTable from './ResourceTable.svelte';

  let { resource }: { resource: Resource } = $props();

  const { metadata, status } = $derived(resource as Machine);
  const scope = $derived(metadata.scope ?? '');
  const query = new Query<Resource[]>();
  const volumes = $derived(((query.value ?? []) as Volume[]).filter(({ spec }) => withNames(spec.attachment?.machine ?? '') === metadata.name));

  $effect(() => query.poll(CLOUD_POLL_MS, () => listResources('volumes', scope)));
</script>

<Properties items={[[t().fields.dns_name, status.dns_name]]} />
<ErrorMessage problem={query.problem} />
{#if volumes.length}
  <Section title={t().nav.volumes}><ResourceTable label={t().nav.volumes} resources={volumes} /></Section>
{/if}
<DiskOverview {resource} />
