<!-- The home page of a tenant's user: the selected scope, their only one, or else a choice. -->
<script lang="ts">
  import { live } from '../api/live.svelte';
  import { scopes } from '../api/scopes.svelte';
  import Attention from '../components/notices/Attention.svelte';
  import CreateButton from '../components/resources/CreateButton.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import Table from '../components/ui/Table.svelte';
  import { t, translate } from '../i18n/index.svelte';
  import ScopeDashboard from '../kinds/ScopeDashboard.svelte';
  import { outermost, pathOf } from '../model/scope';
  import { withQuery } from '../router.svelte';

  const choices = $derived(scopes.selected ? [scopes.selected] : outermost(scopes.paths));
  const definition = $derived(choices.length === 1 ? scopes.definitions.get(choices[0]!) : undefined);
</script>

{#if definition}
  {const scope = $derived(pathOf(definition.metadata))}
  <div class="page-header">
    <div>
      <h1 translate="no">{scopes.displayName(scope) || scope}</h1>
      <p class="muted">{translate(t().fields, definition.kind)} · {scope}</p>
    </div>
    <div class="toolbar">
      {#if definition.kind === 'Tenant'}<CreateButton plural="projects" {scope} />{/if}
      {#if definition.kind !== 'Environment'}<CreateButton plural="environments" {scope} />{/if}
      <CreateButton primary plural="machines" {scope} />
    </div>
  </div>
  <ScopeDashboard {definition} />
{:else}
  <div class="page-header"><h1>{t().nav.portal}</h1></div>
  {#if !live.hasResources}
    <Loading />
  {:else if choices.length === 0}
    <p class="empty">{t().cloud.noTenants}</p>
  {:else}
    <Attention />
    <Table label={t().nav.portal} columns={[t().fields.scope, t().fields.display]} items={choices}>
      {#snippet row(scope)}
        <th><a href={withQuery({ scope })}>{scope}</a></th>
        <td translate="no">{scopes.displayName(scope)}</td>
      {/snippet}
    </Table>
  {/if}
{/if}
