<!-- The root keys with their active versions, and the buttons that rotate them. -->
<script lang="ts">
  import type { KeyList } from '../api/generated';
  import { get } from '../api/http';
  import { Query } from '../api/request.svelte';
  import WorkflowButton from '../components/cloud/WorkflowButton.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import Table from '../components/ui/Table.svelte';
  import { t } from '../i18n/index.svelte';
  import { formatTime } from '../model/format';
  import { pathTo } from '../model/routes';

  const POLL_MS = 5_000;

  const keys = new Query<KeyList>();
  $effect(() => keys.poll(POLL_MS, () => get('/v1/keys')));

  const text = $derived(t().rootKeys);
  const columns = $derived([text.key, text.purpose, text.version, text.created, text.storage, text.status, text.action]);
</script>

<div class="page-header"><h1>{t().nav.keys}</h1></div>
{#if keys.problem}
  <ErrorMessage problem={keys.problem} />
{:else if keys.value}
  {#if keys.value.rotation}<p><a href={pathTo('operations', keys.value.rotation)}>{text.follow}</a></p>{/if}
  <Table label={t().nav.keys} {columns} items={keys.value.items}>
    {#snippet row({ name, versions, rotation_due })}
      {const active = $derived(versions.find(({ state }) => state === 'active'))}
      <td>{name}</td>
      <td>{text.purposes[name]}</td>
      <td>{active?.number}</td>
      <td>{active ? formatTime(active.created_at) : '–'}</td>
      <td>{name === 'recovery' ? text.withOperator : active?.in_hsm ? text.inHsm : text.inFile}</td>
      <td>
        {#if rotation_due}<StatusLabel tone="warning">{text.due[rotation_due]}</StatusLabel>
        {:else if versions.some(({ state }) => state === 'pending' || state === 'previous')}{text.rotating}
        {:else}<StatusLabel tone="ok">{text.ok}</StatusLabel>{/if}
      </td>
      <td>
        {#if name === 'recovery'}{text.cliOnly}
        {:else}<WorkflowButton type="rotate-keys" params={{ keys: [name] }} subject={name} permission="keys.rotate" />{/if}
      </td>
    {/snippet}
  </Table>
  {#if keys.value.holders.length > 0}<p>{text.holders(keys.value.holders)}</p>{/if}
{:else}
  <Loading />
{/if}
