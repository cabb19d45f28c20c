<!-- Requests the restore of an application to a time, from its own backups or from those of another environment. -->
<script lang="ts">
  import { live } from '../../api/live.svelte';
  import { OperationStarter } from '../../api/resources';
  import { t } from '../../i18n/index.svelte';
  import { pathTo } from '../../model/routes';
  import { navigate } from '../../router.svelte';
  import FormDialog from '../ui/FormDialog.svelte';

  let { application, onclose }: { application: string; onclose: () => void } = $props();

  const starter = new OperationStarter();
  let time = $state('');
  let only = $state('');
  let source = $state('');
  let fenced = $state('');
  let withoutReplaced = $state(false);
  let keepSchema = $state(false);
  let migrate = $state(false);
  let keepVolume = $state(false);
  let restoreVolume = $state(false);
  let keepBucket = $state(false);
  let restoreDeleted = $state(false);
  let omitDeleted = $state(false);
  let keepCache = $state(false);

  async function submit() {
    const operation = await starter.start('restore-application', {
      application,
      time: time ? new Date(time).toISOString() : null,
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
      fenced: fenced.split(/[\s,，]+/).filter(Boolean),
    });
    navigate(pathTo('operations', operation.metadata.name));
  }
</script>

<FormDialog title={t().workflows['restore-application']} effects={t().effects['restore-application']} onsubmit={submit} {onclose}>
  <label>{t().backups.target}<input type="datetime-local" step="1" bind:value={time} /></label>
  <label>{t().backups.onlyUnit}<input autocapitalize="none" spellcheck="false" bind:value={only} /></label>
  <label>{t().backups.source}<input autocapitalize="none" spellcheck="false" bind:value={source} /></label>
  <label>{t().backups.fenced}<input autocapitalize="none" spellcheck="false" bind:value={fenced} /></label>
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
