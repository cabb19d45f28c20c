<!-- Overview tab of a migration set: the migrations and schema differences of an application's units. -->
<script lang="ts">
  import type { SchemaDrift } from '../api/generated';
  import { get } from '../api/http';
  import { Query } from '../api/request.svelte';
  import { serverText, t } from '../i18n/index.svelte';
  import type { Resource } from '../model/resource';
  import { pathTo } from '../model/routes';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import Prose from '../components/ui/Prose.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import Table from '../components/ui/Table.svelte';
  import { idOf, withNames } from '../model/scope';

  let { resource }: { resource: Resource } = $props();

  // Each request reads the catalogs of every primary.
  const POLL_MS = 60_000;
  const drift = new Query<Record<string, SchemaDrift>>();
  const name = $derived(idOf(resource.metadata));
  $effect(() => drift.poll(POLL_MS, () => get(`/v1/applications/${name}/schema`)));

  const text = $derived(t().maintenance);
</script>

<ErrorMessage problem={drift.problem} />
{#if drift.value}
  <Table label={text.drift} columns={[t().fields.unit, { numeric: text.migration }, text.pending, text.edited, text.objects]} items={Object.entries(drift.value)}>
    {#snippet row([unit, it])}
      <td><a href={pathTo('units', unit)}>{withNames(unit)}</a></td>
      <td class="number">{it.version ?? '–'}</td>
      <td>{it.pending.join(', ') || '–'}</td>
      <td>{it.edited.join(', ') || '–'}</td>
      <td>
        {#if it.error}<StatusLabel tone="warning"><Prose text={serverText(it.error)} /></StatusLabel>
        {:else if it.differences.length}<StatusLabel tone="critical">{it.differences.join('; ')}</StatusLabel>
        {:else}<StatusLabel tone="ok">{text.same}</StatusLabel>{/if}
      </td>
    {/snippet}
  </Table>
{:else if !drift.problem}
  <Loading />
{/if}
