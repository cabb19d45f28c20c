<!-- Overview tab of an invoice: its lines, adjustments and total. -->
<script lang="ts">
  import type { Invoice } from '../api/generated';
  import CostLines from '../components/cloud/CostLines.svelte';
  import { t } from '../i18n/index.svelte';
  import type { Resource } from '../model/resource';
  import { queryString } from '../model/routes';

  let { resource }: { resource: Resource } = $props();

  const { metadata, spec } = $derived(resource as Invoice);
  const query = $derived(queryString({ scope: metadata.scope ?? '', month: spec.month }));
</script>

<CostLines label={t().fields.lines} costs={spec} />
<p class="more"><a href="/v1/billing/export{query}" download="{metadata.name}.csv">{t().billing.download}</a></p>
