<!-- Requests the restore of an application to a time, from its own backups or from those of another environment. -->
<script lang="ts">
  import { live } from '../../api/live.svelte';
  import { OperationStarter } from '../../api/resources';
  import { t } from '../../i18n/index.svelte';
  import { pathTo } from '../../model/routes';
  import { idOf, pathOf, withNames } from '../../model/scope';
  import { navigate } from '../../router.svelte';
  import FormDialog from '../ui/FormDialog.svelte';
  import TimeInput from '../ui/TimeInput.svelte';
  import RecoveryWindows from './RecoveryWindows.svelte';

  let { application, onclose }: { application: string; onclose: () => void } = $props();

  const TYPE = 'restore-application';

  const id = $props.id();
  const starter = new OperationStarter();
  let time = $state<string | null>();
  let only = $state('');
  let source = $state('');
  let fenced = $state<string[]>([]);
  let withoutReplaced = $state(false);
  let keepSchema = $state(false);
  let migrate = $state(false);
  let keepVolume = $state(false);
  let restoreVolume = $state(false);
  let keepBucket = $state(false);
  let restoreDeleted = $state(false);
  let omitDeleted = $state(false);
  let keepCache = $state(false);

  const units = $derived(live.units.filter(({ spec }) => spec.application === application).map(({ metadata }) => idOf(metadata)));
  const unreachableHosts = $derived(Object.entries(live.status?.hosts ?? {}).flatMap(([host, { reporting }]) => (reporting ? [] : host)));
  const params = $derived.by(() => ({
    application,
    time: time ?? null,
    only: only || null,
    source: source || null,
    without_replaced: withoutReplaced,
    keep_schema: keepSchema,
    ...(migrate && { migrate: true }),
    ...(keepVolume && { keep_volume: true }),
    ...(restoreVolume && { restore_volume: true }),
    ...(keepBucket && { keep_bucket: true }),
    ...(restoreDeleted && { restore_deleted_objects: true }),
    ...(omitDeleted && { omit_deleted_objects: true }),
    ...(keepCache && { keep_cache: true }),
    fenced,
  }));

  const onsubmit = async () => navigate(pathTo('operations', (await starter.start(TYPE, params)).metadata.name));
</script>

<FormDialog title={t().workflows[TYPE]} subject={application} effects={t().effects[TYPE]} onvalidate={time ? () => starter.validate(TYPE, params) : undefined} {onsubmit} {onclose}>
  <TimeInput label={t().backups.target} latest={live.now} bind:value={time} />
  {#if !source}<RecoveryWindows units={only ? [only] : units} />{/if}
  <label>
    {t().backups.onlyUnit}
    <select bind:value={only}>
      <option value=""></option>
      {#each units as unit (unit)}<option value={unit}>{withNames(unit)}</option>{/each}
    </select>
  </label>
  <!-- The source can be a deleted application, which no list has. -->
  <label>{t().backups.source}<input list={id} autocapitalize="none" spellcheck="false" bind:value={source} /></label>
  <datalist {id}>
    {#each Object.values(live.applications) as { metadata } (idOf(metadata))}<option value={pathOf(metadata)}></option>{/each}
  </datalist>
  {#if unreachableHosts.length > 0}
    <fieldset>
      <legend>{t().backups.fenced}</legend>
      {#each unreachableHosts as host (host)}
        <label><input type="checkbox" bind:checked={() => fenced.includes(host), (isOff) => (fenced = isOff ? [...fenced, host] : fenced.filter((other) => other !== host))} /> {host}</label>
      {/each}
    </fieldset>
  {/if}
  <label><input type="checkbox" bind:checked={withoutReplaced} />{t().backups.withoutReplaced}</label>
  <label><input type="checkbox" bind:checked={keepSchema} disabled={migrate} />{t().backups.keepSchema}</label>
  <label><input type="checkbox" bind:checked={migrate} disabled={keepSchema} />{t().backups.migrate}</label>
  {#if live.applications[application]?.spec.volume}
    <label><input type="checkbox" bind:checked={keepVolume} disabled={restoreVolume} />{t().backups.keepVolume}</label>
    <label><input type="checkbox" bind:checked={restoreVolume} disabled={keepVolume} />{t().backups.restoreVolume}</label>
  {/if}
  {#if live.applications[application]?.spec.bucket}
    <label><input type="checkbox" bind:checked={keepBucket} disabled={restoreDeleted || omitDeleted} />{t().backups.keepBucket}</label>
    <label><input type="checkbox" bind:checked={restoreDeleted} disabled={keepBucket || omitDeleted} />{t().backups.restoreDeleted}</label>
    <label><input type="checkbox" bind:checked={omitDeleted} disabled={keepBucket || restoreDeleted} />{t().backups.omitDeleted}</label>
  {/if}
  {#if live.applications[application]?.spec.cache?.durable}
    <label><input type="checkbox" bind:checked={keepCache} />{t().backups.keepCache}</label>
  {/if}
</FormDialog>
