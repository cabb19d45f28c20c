<!-- The machines that each zone offers, with their prices. -->
<script lang="ts">
  import { type Lists, listKinds } from '../api/cloud';
  import { Query } from '../api/request.svelte';
  import CatalogTable from '../components/cloud/CatalogTable.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import { t } from '../i18n/index.svelte';

  const catalog = new Query<Lists<'zones' | 'flavors'>>();

  void catalog.load(() => listKinds('zones', 'flavors'));
</script>

<div class="page-header"><h1>{t().nav.offerings}</h1></div>
<ErrorMessage problem={catalog.problem} />
{#if catalog.value}<CatalogTable {...catalog.value} />{:else if catalog.busy}<Loading />{/if}
