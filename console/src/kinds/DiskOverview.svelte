<!-- Overview tab of a machine or volume: the age of its newest backup, its schedule and its backups. -->
<script lang="ts">
  import { CLOUD_POLL_MS, createResource, updateSpec } from '../api/cloud';
  import type { DiskBackup, Machine, Volume } from '../api/generated';
  import { isPermitted } from '../api/permissions.svelte';
  import { Query } from '../api/request.svelte';
  import { listResources } from '../api/resources';
  import NameInput from '../components/cloud/NameInput.svelte';
  import ActionButton from '../components/ui/ActionButton.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import FormDialog from '../components/ui/FormDialog.svelte';
  import NumberInput from '../components/ui/NumberInput.svelte';
  import Section from '../components/ui/Section.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import Table from '../components/ui/Table.svelte';
  import { t } from '../i18n/index.svelte';
  import { formatTime } from '../model/format';
  import type { Resource } from '../model/resource';
  import { pathTo, resultPath } from '../model/routes';
  import { idOf } from '../model/scope';
  import { navigate } from '../router.svelte';
  import DiskBackupActions from './DiskBackupActions.svelte';
  import { copyObstacle, healthOf } from './health';

  let { resource }: { resource: Resource } = $props();

  const HOUR_MS = 3_600_000;
  /** As in the alert DiskBackupStale. */
  const GRACE_HOURS = 2;

  const { metadata, spec, status } = $derived(resource as Machine | Volume);
  const scope = $derived(metadata.scope ?? '');
  const kind = $derived(resource.kind.toLowerCase());
  const query = new Query<Resource[]>();
  const backups = $derived(((query.value ?? []) as DiskBackup[]).filter((backup) => backup.status.source?.uid === metadata.uid).reverse());
  const ageMs = $derived(status.backed_up_at ? Math.max(0, Date.now() - Date.parse(status.backed_up_at)) : null);
  const isCurrent = $derived(ageMs !== null && spec.backup && ageMs < (spec.backup.interval_hours + GRACE_HOURS) * HOUR_MS);

  let name = $state('');
  let schedule = $state<{ enabled: boolean; interval_hours: number; retention: number }>();

  $effect(() => query.poll(CLOUD_POLL_MS, () => listResources('diskbackups', scope)));

  async function backUp() {
    navigate(resultPath('diskbackups', await createResource('diskbackups', scope, name, { [kind]: metadata.name })));
  }

  async function saveSchedule() {
    const { enabled, ...backup } = schedule!;
    navigate(resultPath(`${kind}s`, await updateSpec(`${kind}s`, resource, { backup: enabled ? backup : null })));
  }
</script>

<Section title={t().diskBackups.title}>
  {#snippet aside()}
    <div class="toolbar">
      <ActionButton
        label="{t().diskBackups.schedule}…"
        permission={isPermitted('resources.write', scope, `${kind}s`)}
        onclick={() => (schedule = { enabled: true, interval_hours: 24, retention: 7, ...spec.backup })}
      />
      <ActionButton label={t().diskBackups.now} permission={isPermitted('resources.write', scope, 'diskbackups')} blocked={copyObstacle(status)}>
        {#snippet dialog(onclose)}
          <FormDialog title={t().diskBackups.now} effects={[t().diskBackups.effects.now]} onsubmit={backUp} {onclose}>
            <NameInput parent={scope} bind:value={name} />
          </FormDialog>
        {/snippet}
      </ActionButton>
    </div>
  {/snippet}
  <p class="subtitle">
    <StatusLabel tone={isCurrent ? 'ok' : 'warning'}>{ageMs === null ? t().diskBackups.none : t().diskBackups.age(t().duration(ageMs))}</StatusLabel>
    <span>· {spec.backup ? t().diskBackups.every(spec.backup.interval_hours, spec.backup.retention) : t().diskBackups.noSchedule}</span>
  </p>
  <ErrorMessage problem={query.problem} />
  {#if backups.length}
    <Table label={t().diskBackups.title} columns={[t().fields.name, t().fields.status, t().fields.backed_up, t().diskBackups.restore]} items={backups}>
      {#snippet row(backup)}
        {const health = $derived(healthOf({ resource: backup }))}
        <th class="nowrap"><a href={pathTo('diskbackups', idOf(backup.metadata))}>{backup.metadata.name}</a></th>
        <td>{#if health}<StatusLabel tone={health.tone}>{health.text}</StatusLabel>{/if}</td>
        <td>{backup.status.backed_up_at ? formatTime(backup.status.backed_up_at) : '–'}</td>
        <td><DiskBackupActions resource={backup} /></td>
      {/snippet}
    </Table>
  {/if}
</Section>
{#if schedule}
  <FormDialog title={t().diskBackups.schedule} effects={[t().diskBackups.effects.schedule]} onsubmit={saveSchedule} onclose={() => (schedule = undefined)}>
    <label><input type="checkbox" bind:checked={schedule.enabled} /> {t().diskBackups.enabled}</label>
    {#if schedule.enabled}
      <label>{t().fields.interval_hours} <NumberInput required min={1} max={168} bind:value={schedule.interval_hours} /></label>
      <label>{t().diskBackups.retention} <NumberInput required min={1} max={30} bind:value={schedule.retention} /></label>
    {/if}
  </FormDialog>
{/if}
