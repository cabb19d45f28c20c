<!-- Selects one of a zone's flavors. Shows its estimated price, and whether the change needs approval. -->
<script lang="ts">
  import { getEstimate } from '../../api/cloud';
  import type { Estimate, Flavor, Zone } from '../../api/generated';
  import { Query } from '../../api/request.svelte';
  import { t } from '../../i18n/index.svelte';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';

  let { zone, flavors, value = $bindable() }: { zone: Zone | undefined; flavors: Flavor[]; value: string } = $props();

  const estimate = new Query<Estimate | null>();
  const offered = $derived(flavors.filter(({ metadata }) => zone?.spec.flavors?.includes(metadata.name)));
  const selected = $derived(offered.find(({ metadata }) => metadata.name === value)?.metadata.name);

  $effect(() => {
    if (selected) void estimate.load(() => getEstimate(selected));
    return () => estimate.reset();
  });
</script>

<label>
  {t().fields.flavor}
  <select required bind:value>
    {#each offered as { metadata, spec } (metadata.name)}<option value={metadata.name}>{metadata.name} · {t().cloud.size(spec)}</option
      >{/each}
  </select>
</label>
<div role="status">
  {#if estimate.value}<p>{t().billing.estimate(estimate.value)}</p>{/if}
  {#if zone?.spec.approval}<StatusLabel tone="warning">{t().cloud.needsApproval(zone.metadata.name)}</StatusLabel>{/if}
  <ErrorMessage problem={estimate.problem} />
</div>
