<!-- The members of the tenants that the user administers. -->
<script lang="ts">
  import { session } from '../api/session.svelte';
  import MemberTable from '../components/access/MemberTable.svelte';
  import { t } from '../i18n/index.svelte';
  import { administeredTenants } from '../model/scope';
</script>

<h1>{t().nav.members}</h1>
<p class="subtitle">{t().members.description}</p>
{#each administeredTenants(session.current?.roles ?? []) as tenant (tenant)}<MemberTable {tenant} />{/each}
