<!-- Allocation against capacity by zone and data center, and the members of each pool. -->
<script lang="ts">
  import { CLOUD_POLL_MS, type Lists, listKinds } from '../api/cloud';
  import { Query } from '../api/request.svelte';
  import UsageBar from '../components/cloud/UsageBar.svelte';
  import WorkflowButton from '../components/cloud/WorkflowButton.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import Prose from '../components/ui/Prose.svelte';
  import Section from '../components/ui/Section.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import Table from '../components/ui/Table.svelte';
  import { serverText, t } from '../i18n/index.svelte';
  import { DIMENSIONS, MEMBER_TONES, capacityBySite, isObserved, readyCondition } from '../model/cloud';
  import { pathTo } from '../model/routes';

  const query = new Query<Lists<'pools'>>();
  const pools = $derived(query.value?.pools);
  const fields = $derived(t().fields);

  $effect(() => query.poll(CLOUD_POLL_MS, () => listKinds('pools')));
</script>

<h1>{t().nav.capacity}</h1>
<p class="subtitle">{t().capacity.description}</p>
<ErrorMessage problem={query.problem} />
{#if pools?.length}
  <Table
    label={t().nav.capacity}
    columns={[fields.zone, fields.dc, ...DIMENSIONS.map((name) => fields[name])]}
    items={capacityBySite(pools)}
  >
    {#snippet row({ zone, dc, usage })}
      <th class="nowrap">{zone}</th>
      <td class="nowrap">{dc}</td>
      {#each usage as { dimension, allocated, capacity } (dimension)}<td class="usage"><UsageBar used={allocated} limit={capacity} /></td
        >{/each}
    {/snippet}
  </Table>
  {#each pools as pool (pool.metadata.name)}
    {const { metadata, spec, status } = $derived(pool)}
    {const observed = $derived(isObserved(pool))}
    <Section title={metadata.name} href={pathTo('pools', metadata.name)}>
      {#snippet aside()}<span class="muted">{spec.zone} · {spec.data_center}</span>{/snippet}
      {#if !observed}
        {const ready = $derived(readyCondition(status))}
        <p class="subtitle">
          <StatusLabel tone={ready?.status === 'False' ? 'critical' : 'warning'}>{t().capacity.unknown}</StatusLabel>
          <span><Prose text={serverText(ready?.reason)} /></span>
        </p>
      {:else if !status.disk_limits_enforced}
        <p class="subtitle"><StatusLabel tone="warning">{t().capacity.noDiskLimits}</StatusLabel></p>
      {/if}
      <ul class="item-list">
        {#each Object.entries(status.members ?? {}) as [member, state] (member)}
          <li>
            <span>
              <strong>{member}</strong>
              <StatusLabel tone={observed ? MEMBER_TONES[state] : 'warning'}>{t().values[observed || state === 'fenced' ? state : 'unknown']}</StatusLabel>
            </span>
            <div class="toolbar">
              {#if state === 'offline' || (state !== 'fenced' && readyCondition(status)?.status === 'Unknown')}
                <WorkflowButton type="fence-member" params={{ pool: metadata.name, member }} subject={member} permission="operations.create" />
              {/if}
              <WorkflowButton
                type={state === 'drained' || state === 'draining' ? 'undrain-member' : 'drain-member'}
                params={{ pool: metadata.name, member }}
                subject={member}
                permission="operations.create"
                blocked={observed ? !status.clustered && t().capacity.standalone : t().capacity.unavailable}
              />
            </div>
          </li>
        {/each}
      </ul>
    </Section>
  {/each}
{:else if pools}
  <p class="empty">{t().capacity.empty}</p>
  <pre>make up MANIFEST=examples/cloud.yaml</pre>
{:else if !query.problem}
  <Loading />
{/if}

<style>
  .usage {
    width: 24%;
  }
  strong {
    margin-right: var(--s4);
  }
</style>
