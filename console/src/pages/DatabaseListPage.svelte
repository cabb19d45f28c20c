<!-- Lists the databases of all units, and their replicas. -->
<script lang="ts">
  import { live } from '../api/live.svelte';
  import { session } from '../api/session.svelte';
  import DatabaseHealth from '../components/databases/DatabaseHealth.svelte';
  import FleetTable from '../components/databases/FleetTable.svelte';
  import DatabaseTable from '../components/resources/DatabaseTable.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import Section from '../components/ui/Section.svelte';
  import { t } from '../i18n/index.svelte';
  import { type Database, databaseTone, listDatabases } from '../model/database';
  import { replicaState } from '../model/unit';

  let filter = $state('');
  const all = $derived(live.status ? listDatabases(live.status) : []);
  const matches = ({ view, dc }: Database) =>
    `${view.unit.metadata.name} ${dc} ${t().replicas[replicaState(view.replicas[dc])]}`.toLowerCase().includes(filter.trim().toLowerCase());
</script>

<h1>{t().nav.databases}</h1>
{#if live.status}
  <p class="subtitle">{t().resources.healthy(all.filter((database) => databaseTone(database) === 'ok').length, all.length)}</p>
  <input class="filter" type="search" aria-label={t().filter} placeholder={t().filter} bind:value={filter} />
  {#if session.can('databases.list')}<Section title={t().backups.fleet}><FleetTable {filter} /></Section><DatabaseHealth />{/if}
  <Section title={t().fields.replicas}><DatabaseTable items={filter ? all.filter(matches) : all} /></Section>
{:else}
  <Loading />
{/if}
