<!-- Overview tab of a masking policy: the rule of each column, and the reasons for which a copy would be refused. -->
<script lang="ts">
  import type { MaskingCoverage } from '../api/generated';
  import { get } from '../api/http';
  import { Query } from '../api/request.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import Prose from '../components/ui/Prose.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import Table from '../components/ui/Table.svelte';
  import { serverText, t } from '../i18n/index.svelte';
  import type { Resource } from '../model/resource';
  import { idOf } from '../model/scope';

  let { resource }: { resource: Resource } = $props();

  // Each request reads the catalogs of every primary.
  const POLL_MS = 60_000;
  const TIMEOUT_MS = 25_000;
  const PROBLEMS_SHOWN = 20;
  const coverage = new Query<MaskingCoverage>();
  $effect(() => {
    // Reading the resource here repeats the request after an edit.
    const name = idOf(resource.metadata);
    return coverage.poll(POLL_MS, () => get(`/v1/applications/${name}/masking`, TIMEOUT_MS));
  });

  const text = $derived(t().maintenance.masking);
  const emptyTables = $derived(coverage.value?.policy.empty_tables ?? []);
  const rules = $derived([
    ...Object.entries(coverage.value?.policy.tables ?? {})
      .filter(([table]) => !emptyTables.includes(table))
      .flatMap(([table, columns]) => Object.entries(columns).map(([column, rule]) => ({ table, column, rule }))),
    ...emptyTables.map((table) => ({ table, column: '*', rule: '' })),
  ]);
</script>

<ErrorMessage problem={coverage.problem} />
{#if coverage.value}
  {const problems = $derived(coverage.value.problems)}
  {#if problems.length}
    <p><StatusLabel tone="critical">{text.refused} {problems.length}</StatusLabel></p>
    <ul>
      {#each problems.slice(0, PROBLEMS_SHOWN) as problem (problem)}<li><Prose text={serverText(problem)} /></li>{/each}
    </ul>
  {:else}
    <p><StatusLabel tone="ok">{text.complete}</StatusLabel></p>
  {/if}
  <Table label={text.rule} columns={[text.table, text.column, text.rule]} items={rules}>
    {#snippet row({ table, column, rule })}
      <td translate="no">{table}</td>
      <td translate="no">{column}</td>
      <td>
        {#if rule === 'undecided'}<StatusLabel tone="critical">{text.undecided}</StatusLabel>
        {:else if rule === 'keep'}<StatusLabel tone="warning">{text.kept}</StatusLabel>
        {:else if rule}<code translate="no">{rule}</code>
        {:else}{text.empty}{/if}
      </td>
    {/snippet}
  </Table>
{:else if !coverage.problem}
  <Loading />
{/if}

<style>
  p,
  ul {
    margin-bottom: var(--s3);
  }
</style>
