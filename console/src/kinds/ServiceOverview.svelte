<!-- Overview tab of a service: conditions, members, the applications that use it, backups, metrics, logs and operations. -->
<script lang="ts">
  import type { Service } from '../api/generated';
  import { live } from '../api/live.svelte';
  import ServiceBackups from '../components/catalog/ServiceBackups.svelte';
  import WorkflowButton from '../components/cloud/WorkflowButton.svelte';
  import RelatedOperations from '../components/operations/RelatedOperations.svelte';
  import MetricPanels from '../components/telemetry/MetricPanels.svelte';
  import RecentLogs from '../components/telemetry/RecentLogs.svelte';
  import Properties from '../components/ui/Properties.svelte';
  import Prose from '../components/ui/Prose.svelte';
  import Section from '../components/ui/Section.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import Table from '../components/ui/Table.svelte';
  import { serverText, t, translate } from '../i18n/index.svelte';
  import { formatTime } from '../model/format';
  import { panelsOf } from '../model/panels';
  import type { Resource } from '../model/resource';
  import { pathTo } from '../model/routes';
  import { idOf } from '../model/scope';
  import { conditionTone, isReplaceable, memberTone, usesLine, variablePrefix } from '../model/service';

  let { resource }: { resource: Resource } = $props();

  const service = $derived(resource as Service);
  const { metadata, spec } = $derived(service);
  const { conditions = [], members = [], applications = [] } = $derived(service.status);
  const { fields, nav, values, catalog: text } = $derived(t());
  const id = $derived(idOf(metadata));

  // The service's application has the scripts that the members run, which can be older than the class.
  const memberSet = $derived(live.applications[id]?.spec.members);
  const callers = $derived(Object.values(live.applications).filter((other) => other.metadata.scope === metadata.scope && applications.includes(other.metadata.name)));
  const needsRecovery = $derived(memberSet?.can_recover && members.length > 1 && members.every(({ state }) => state === 'not-ready' || state === 'unknown'));
  const panels = $derived(panelsOf.service(id));
</script>

<Properties
  items={[
    [fields.class, spec.class, pathTo('serviceclasses', spec.class)],
    [fields.version, spec.version],
    [fields.memory_mib, spec.memory_mib],
    [fields.cpu_millis, spec.cpu_millis],
    [fields.volume_mib, spec.volume_mib],
    [fields.application, memberSet && metadata.name, pathTo('applications', id)],
  ]}
/>
<Section title={fields.conditions}>
  <Table label={fields.conditions} columns={[fields.type, fields.status, fields.reason, fields.since]} items={conditions}>
    {#snippet row(condition)}
      {const [cause, ...logs] = $derived(condition.reason.split('\n'))}
      <th class="nowrap">{translate(values, condition.type)}</th>
      <td class="nowrap"><StatusLabel tone={conditionTone(condition)}>{translate(values, condition.status)}</StatusLabel></td>
      <td class="reason"><Prose text={serverText(cause)} />{#if logs.length > 0}<pre lang="en">{logs.join('\n')}</pre>{/if}</td>
      <td class="nowrap muted">{formatTime(condition.since)}</td>
    {/snippet}
  </Table>
</Section>
<Section title={fields.members}>
  <Table label={fields.members} columns={[fields.name, fields.dc, fields.state, fields.reason, fields.actions]} items={members} key={({ name }) => name}>
    {#snippet row(member)}
      {const params = $derived({ application: id, dc: member.dc })}
      <th class="nowrap">{member.name}</th>
      <td class="nowrap">{member.dc}</td>
      <td class="nowrap"><StatusLabel tone={memberTone(member)}>{translate(values, member.state)}</StatusLabel></td>
      <td class="reason"><Prose text={serverText(member.reason) || '–'} /></td>
      <td>
        <WorkflowButton type="replace-member" {params} subject={member.name} permission="applications.restart" blocked={!isReplaceable(members, member.dc) && text.notReplaceable} />
        {#if needsRecovery && member.state === 'not-ready'}<WorkflowButton type="recover-members" {params} subject={member.name} permission="operations.create" />{/if}
      </td>
    {/snippet}
  </Table>
</Section>
<Section title={nav.applications}>
  <p class="toolbar">
    {#each callers as { metadata: caller } (caller.name)}<a href={pathTo('applications', idOf(caller))}>{caller.name}</a>{:else}<span class="muted">{text.unused}</span>{/each}
  </p>
  <p class="more">{text.usage} <code>{usesLine(metadata.name, spec.class)}</code></p>
  {#if memberSet?.bindings}
    <p class="more">{text.variables} <code>{Object.keys(memberSet.bindings).join(' ')}</code></p>
    <p class="small muted">{text.prefixed(variablePrefix(metadata.name))}</p>
  {/if}
</Section>
{#if memberSet?.scripts.backup?.length}
  <ServiceBackups resource={service} subject="service" />
{:else if memberSet}
  <Section title={nav.backups}><p><StatusLabel tone="warning">{text.backupsUnsupported}</StatusLabel></p></Section>
{/if}
<MetricPanels {panels} />
<RecentLogs query="process={id}" />
<RelatedOperations plural="services" names={[id]} application={id} />

<style>
  .reason {
    min-width: 12em;
    overflow-wrap: anywhere;
  }
  pre {
    white-space: pre-wrap;
  }
</style>
