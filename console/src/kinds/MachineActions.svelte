<!-- Toolbar buttons of a machine: start or stop, resize, open a terminal, run a command, and take a snapshot. -->
<script lang="ts">
  import { type Lists, createResource, listKinds, updateSpec } from '../api/cloud';
  import type { Machine } from '../api/generated';
  import { isPermitted } from '../api/permissions.svelte';
  import { Query } from '../api/request.svelte';
  import CommandDialog from '../components/cloud/CommandDialog.svelte';
  import FlavorSelect from '../components/cloud/FlavorSelect.svelte';
  import NameInput from '../components/cloud/NameInput.svelte';
  import ActionButton from '../components/ui/ActionButton.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import FormDialog from '../components/ui/FormDialog.svelte';
  import { t } from '../i18n/index.svelte';
  import { isHostLost } from '../model/cloud';
  import type { Resource } from '../model/resource';
  import { resultPath } from '../model/routes';
  import { idOf } from '../model/scope';
  import { navigate } from '../router.svelte';
  import MachineTerminal from './MachineTerminal.svelte';
  import { copyObstacle } from './health';

  let { resource }: { resource: Resource } = $props();

  const { metadata, spec, status } = $derived(resource as Machine);
  const scope = $derived(metadata.scope ?? '');
  const writable = $derived(isPermitted('resources.write', metadata.scope, 'machines'));
  const verb = $derived(spec.power === 'stopped' ? 'start' : 'stop');
  const hostLost = $derived(isHostLost(status) && t().cloud.hostLost);
  const catalog = new Query<Lists<'zones' | 'flavors'>>();
  const zone = $derived(catalog.value?.zones.find((zone) => zone.metadata.name === metadata.labels?.['zone']));
  // A disk cannot shrink.
  const flavors = $derived(catalog.value?.flavors.filter((other) => other.spec.disk_gib >= (status.requested?.storage_gib ?? 0)) ?? []);
  let flavor = $state('');
  let snapshot = $state('');

  void catalog.load(() => listKinds('zones', 'flavors'));

  async function update(change: Partial<Machine['spec']>) {
    navigate(resultPath('machines', await updateSpec('machines', resource, change)));
  }

  async function takeSnapshot() {
    navigate(resultPath('snapshots', await createResource('snapshots', scope, snapshot, { machine: metadata.name })));
  }
</script>

<!-- The machine of a lost host must be stopped before its restored copy can start. -->
<ActionButton label={t().cloud[verb]} permission={writable} blocked={verb === 'start' && hostLost}>
  {#snippet dialog(onclose)}
    <FormDialog
      title="{t().cloud[verb]} {metadata.name}"
      submitLabel={t().cloud[verb]}
      effects={[t().cloud.effects[verb]]}
      onsubmit={() => update({ power: verb === 'start' ? 'running' : 'stopped' })}
      {onclose}
    />
  {/snippet}
</ActionButton>
<ActionButton label={t().cloud.resize} permission={writable} blocked={hostLost}>
  {#snippet dialog(onclose)}
    <FormDialog
      title={t().cloud.resize}
      effects={[t().cloud.effects.resize(spec.flavor)]}
      blocked={(!flavor || flavor === spec.flavor) && t().forms.chooseOtherFlavor}
      onsubmit={() => update({ flavor })}
      {onclose}
    >
      <ErrorMessage problem={catalog.problem} />
      <FlavorSelect {zone} {flavors} bind:value={() => flavor || spec.flavor, (value) => (flavor = value)} />
    </FormDialog>
  {/snippet}
</ActionButton>
<ActionButton label={t().terminal.title} permission="machines.exec" blocked={status.state !== 'running' && t().cloud.notRunning}>
  {#snippet dialog(onclose)}<MachineTerminal name={idOf(metadata)} {onclose} />{/snippet}
</ActionButton>
<ActionButton label={t().cloud.exec} permission="machines.exec" blocked={status.state !== 'running' && t().cloud.notRunning}>
  {#snippet dialog(onclose)}<CommandDialog name={idOf(metadata)} {onclose} />{/snippet}
</ActionButton>
<ActionButton label={t().cloud.snapshot} permission={isPermitted('resources.write', metadata.scope, 'snapshots')} blocked={copyObstacle(status)}>
  {#snippet dialog(onclose)}
    <FormDialog title={t().cloud.snapshot} effects={[t().cloud.effects.snapshot]} onsubmit={takeSnapshot} {onclose}>
      <NameInput parent={scope} bind:value={snapshot} />
    </FormDialog>
  {/snippet}
</ActionButton>
