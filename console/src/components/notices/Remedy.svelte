<!-- The button that resolves a notice, or else the page on which to investigate it. -->
<script lang="ts">
  import type { Operation } from '../../api/generated';
  import { live } from '../../api/live.svelte';
  import { isPermitted, setActionScope } from '../../api/permissions.svelte';
  import { scopes } from '../../api/scopes.svelte';
  import { t } from '../../i18n/index.svelte';
  import type { Notice } from '../../model/notices';
  import { isFinished } from '../../model/operation';
  import { explorePath, pathTo } from '../../model/routes';
  import { levelOf } from '../../model/scope';
  import { runbookNames } from '../../runbooks';
  import WorkflowButton from '../cloud/WorkflowButton.svelte';
  import OperationControls from '../operations/OperationControls.svelte';
  import EditButton from '../resources/EditButton.svelte';
  import AlertLinks from '../telemetry/AlertLinks.svelte';
  import AcknowledgeLossButton from './AcknowledgeLossButton.svelte';

  interface Props {
    notice: Notice;
    /** The page of its subject. */
    href: string | undefined;
    /** The operation that awaits approval. */
    operation: Operation | undefined;
    onreview: () => void;
  }

  let { notice, href, operation, onreview }: Props = $props();

  const EDITED_FIELDS = { quota: 'quota', budget: 'budget', expiry: 'expires_at' };

  const { subject, scope = '' } = $derived(notice);
  const isUpgrading = $derived(live.operations.some((other) => other.spec.type.endsWith('-platform') && !isFinished(other)));

  setActionScope(() => scope);
</script>

<div class="toolbar">
  {#if operation}
    <OperationControls {operation} {onreview} />
  {:else if subject.name === 'flapping'}
    <WorkflowButton type="allow-failover" params={{ unit: subject.unit }} subject={subject.unit} permission="units.allow-failover" />
  {:else if subject.name === 'unverified' && subject.isLoss}
    <AcknowledgeLossButton unit={subject.unit} />
  {:else if subject.name === 'replicaError' && subject.dc !== live.status?.units[subject.unit]?.unit.status.home}
    {const { unit, dc } = $derived(subject)}
    <WorkflowButton type="request-rebuild" params={{ unit, dc }} subject={t().resources.located(unit, dc)} permission="units.rebuild" />
  {:else if subject.name === 'storeMember' && subject.state === 'no-data'}
    <WorkflowButton type="repair-member" params={{ host: subject.host }} subject={subject.host} permission="store.repair" />
  {:else if subject.name === 'upgrade' && !isUpgrading}
    <WorkflowButton type="finalize-platform" params={{ version: subject.version }} subject={subject.version} permission="platform.upgrade" />
  {:else if 'application' in subject}
    {const { application } = $derived(subject)}
    {#if isPermitted('logs.read', scope)}<a class="button" href={explorePath({ last: '1d', logs: `process=${application}` })}>{t().home.logs}</a>{/if}
    {#if live.instances.some((instance) => instance.application === application && instance.state === 'unready' && !instance.idle)}
      <WorkflowButton type="restart" params={{ application }} subject={application} permission="applications.restart" />
    {/if}
  {:else if 'scope' in subject}
    {const resource = $derived(scopes.definitions.get(subject.scope))}
    {const plural = $derived(`${levelOf(subject.scope)}s`)}
    {#if resource && isPermitted('resources.write', resource.metadata.scope ?? '', plural)}
      <EditButton label={t().home.remedies[subject.name]} {plural} {resource} only={[EDITED_FIELDS[subject.name]]} />
    {:else}
      <span class="muted">{t().home[plural === 'tenants' ? 'askPlatform' : 'askTenant']}</span>
    {/if}
  {:else if subject.name === 'alert'}
    {const name = $derived(subject.labels['alertname'] ?? '')}
    <AlertLinks alert={subject} />
    {#if runbookNames.has(name)}<a class="button" href={pathTo('alerts', name)}>{t().alerts.runbook}</a>{/if}
  {:else if subject.name === 'drain'}
    <WorkflowButton type="undrain" params={{ dc: subject.dc }} subject={subject.dc} permission="datacenters.drain" />
  {:else if notice.next?.runbook}
    <a class="button" href={pathTo('alerts', notice.next.runbook)}>{t().alerts.runbook}</a>
  {:else if subject.name === 'poolMember'}
    <a class="button" href={pathTo('alerts', 'PoolMemberDown')}>{t().alerts.runbook}</a>
  {:else if subject.name === 'orphans'}
    <a class="button" href={pathTo('alerts', 'ReconciliationFailing')}>{t().alerts.runbook}</a>
  {:else if href}
    <a class="button" {href}>{t().home.investigate}</a>
  {/if}
</div>
