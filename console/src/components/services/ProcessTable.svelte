<!-- An application's workers, scheduled commands and release command. -->
<script lang="ts">
  import type { Application } from '../../api/generated';
  import { t } from '../../i18n/index.svelte';
  import { workerCount } from '../../model/application';
  import Section from '../ui/Section.svelte';
  import Table from '../ui/Table.svelte';

  let { application }: { application: Application } = $props();

  const fields = $derived(t().fields);
  const items = $derived(Object.entries(application.spec.processes ?? {}).map(([name, process]) => ({ name, process })));
  const columns = $derived([fields.name, fields.command, fields.schedule, { numeric: fields.instances }]);
</script>

{#if items.length > 0}
  <Section title={fields.processes}>
    <Table label={fields.processes} {columns} {items} key={({ name }) => name}>
      {#snippet row({ name, process })}
        <th class="nowrap">{name}</th>
        <td><code>{process.command.join(' ')}</code></td>
        <td class="nowrap">{process.schedule}</td>
        <td class="number">{process.singleton ? t().rollout.singleton : workerCount(name, process) || ''}</td>
      {/snippet}
    </Table>
  </Section>
{/if}
