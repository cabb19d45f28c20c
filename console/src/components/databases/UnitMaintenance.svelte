<!-- A unit's slots, version and replication peer, with its upgrade, split and password rotation. -->
<script lang="ts">
  import type { Unit } from '../../api/generated';
  import { OperationStarter } from '../../api/resources';
  import { t } from '../../i18n/index.svelte';
  import { pathTo } from '../../model/routes';
  import { idOf } from '../../model/scope';
  import { navigate } from '../../router.svelte';
  import WorkflowButton from '../cloud/WorkflowButton.svelte';
  import ActionButton from '../ui/ActionButton.svelte';
  import FormDialog from '../ui/FormDialog.svelte';
  import Section from '../ui/Section.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';
  import ReplicationStatus from './ReplicationStatus.svelte';

  let { unit }: { unit: Unit } = $props();

  const starter = new OperationStarter();
  let version = $state('');

  const text = $derived(t().maintenance);
  const name = $derived(idOf(unit.metadata));
  const link = $derived(unit.status.ownership?.link);
  const imported = $derived(unit.status.ownership?.import);

  const upgrade = async () => navigate(pathTo('operations', (await starter.start('upgrade-database', { database: name, version })).metadata.name));
</script>

{#snippet action(type: string, permission = 'databases.maintain')}
  <WorkflowButton {type} params={{ database: name }} subject={name} {permission} />
{/snippet}

<Section title={text.title}>
  {#snippet aside()}
    <div class="toolbar">
      <ActionButton label={t().workflows['upgrade-database']} permission="databases.maintain">
        {#snippet dialog(onclose)}
          <FormDialog title={t().workflows['upgrade-database']} effects={t().effects['upgrade-database']} onsubmit={upgrade} {onclose}>
            <label>{text.version} <input required pattern="[0-9]+\.[0-9]+" placeholder="18.6" bind:value={version} /></label>
          </FormDialog>
        {/snippet}
      </ActionButton>
      {#if link?.is_upgrade}{@render action('roll-back-upgrade')}{@render action('finalize-upgrade')}{:else}{@render action('split-unit')}{/if}
      {#if imported?.stage === 'switched'}{@render action('roll-back-import', 'databases.transfer')}{/if}
      {#if imported && imported.stage !== 'copying'}{@render action('finalize-import', 'databases.transfer')}{/if}
      {#if unit.status.conditions?.some(({ type }) => type === 'VersionsMatch')}{@render action('reindex-database')}{/if}
      {@render action('vacuum-database')}
      {@render action('rebuild-indexes')}
      {@render action('rotate-credentials')}
    </div>
  {/snippet}
  <p>{text.slots}: {unit.spec.slots.join(', ') || text.noSlots}</p>
  {#if link}
    <p><StatusLabel tone="warning">{link.is_upgrade ? text.awaitsFinalization : text.copying}</StatusLabel> <a href={pathTo('units', link.peer)}>{link.peer}</a></p>
    <ReplicationStatus unit={name} />
  {:else if imported}
    {const source = $derived(imported.source.database)}
    <p><StatusLabel tone="warning">{text.importStages[imported.stage]}</StatusLabel> <code>{source.address}/{source.name}</code></p>
    <ReplicationStatus unit={name} />
  {:else}
    <p>{text.transferHint} <code>dujiang db import</code>, <code>dujiang db export</code></p>
  {/if}
</Section>
