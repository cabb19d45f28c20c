<!-- Overview tab of a tenant: its members, and a link to its portal. -->
<script lang="ts">
  import { isPermitted } from '../api/permissions.svelte';
  import MemberTable from '../components/access/MemberTable.svelte';
  import { t } from '../i18n/index.svelte';
  import type { Resource } from '../model/resource';

  let { resource }: { resource: Resource } = $props();

  const tenant = $derived(resource.metadata.name);
</script>

<p class="more"><a href="/portal?scope={tenant}">{t().nav.portal}</a></p>
{#if isPermitted('members.read', tenant)}<MemberTable {tenant} />{/if}
