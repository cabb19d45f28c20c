<!-- The waves of a fleet operation, with the state of each unit. -->
<script lang="ts">
  import type { Operation, OperationState } from '../../api/generated';
  import { t } from '../../i18n/index.svelte';
  import { stateTone } from '../../model/operation';
  import { pathTo } from '../../model/routes';
  import { withNames } from '../../model/scope';
  import Section from '../ui/Section.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';
  import Table from '../ui/Table.svelte';

  type Wave = { unit: string; operation?: string; state: OperationState }[];

  let { operation }: { operation: Operation } = $props();

  const waves = $derived((operation.status.result as { waves?: Wave[] } | undefined)?.waves ?? []);
  const members = $derived(waves.flatMap((wave, index) => wave.map((member) => ({ ...member, wave: index + 1 }))));
  const succeeded = $derived(members.filter(({ state }) => state === 'succeeded').length);
</script>

<Section title={t().backups.waves}>
  {#snippet aside()}<label><progress value={succeeded} max={members.length}></progress> {succeeded} / {members.length}</label>{/snippet}
  <Table label={t().backups.waves} columns={[t().backups.wave, t().fields.unit, t().fields.state]} items={members} key={({ unit }) => unit}>
    {#snippet row({ wave, unit, operation: child, state })}
      <td>{wave === 1 ? t().backups.canary : wave}</td>
      <td><a href={child ? pathTo('operations', child) : pathTo('units', unit)}>{withNames(unit)}</a></td>
      <td><StatusLabel tone={stateTone(state)}>{t().states[state]}</StatusLabel></td>
    {/snippet}
  </Table>
</Section>
