<!-- Application instances with their readiness and process details. -->
<script lang="ts">
  import { serverText, t } from '../../i18n/index.svelte';
  import { INSTANCE_TONES, type Instance } from '../../model/application';
  import { pathTo } from '../../model/routes';
  import { withNames } from '../../model/scope';
  import Prose from '../ui/Prose.svelte';
  import Section from '../ui/Section.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';
  import Table from '../ui/Table.svelte';

  let { items }: { items: Instance[] } = $props();

  const fields = $derived(t().fields);
  const numeric = $derived([fields.revision, 'PID', fields.starts].map((numeric) => ({ numeric })));
  const columns = $derived([fields.name, fields.dc, fields.status, fields.address, ...numeric]);
</script>

<Section title={fields.instances}>
  <Table label={fields.instances} {columns} {items} key={({ dc, name }) => `${dc}/${name}`}>
    {#snippet row({ application, dc, name, state, idle, report })}
      <th class="nowrap"><a href={pathTo('applications', application, dc, name)}>{withNames(name)}</a></th>
      <td class="nowrap">{dc}</td>
      <td>
        <StatusLabel tone={INSTANCE_TONES[state]}>{t().instances.states[state]}</StatusLabel>
        {#if idle}<p class="small muted">{t().instances.idle}</p>{/if}
        {#if report?.isolation?.state === 'not-enforced'}
          <p class="small muted">{t().instances.notIsolated} <span><Prose text={serverText(report.isolation.reason)} /></span></p>
        {:else if report?.isolation?.state === 'enforced' && report.isolation.disk?.mechanism === 'scan'}
          <p class="small muted">{t().instances.diskScanned} <span translate="no">{report.isolation.disk.reason}</span></p>
        {:else if report?.isolation?.state === 'delegated'}
          <p class="small muted">{t().instances.podTraffic}</p>
        {/if}
        {#each (report?.isolation?.state === 'enforced' && report.isolation.io?.not_enforced) || [] as reason (reason)}
          <p class="small muted">{t().instances.ioNotEnforced} <span><Prose text={serverText(reason)} /></span></p>
        {/each}
        {#if state === 'unready'}<p class="small muted"><Prose text={serverText(report?.note)} /></p>{/if}
      </td>
      <td>{#if report?.address.endsWith(':0')}{t().instances.worker}{:else}<code>{report?.address}</code>{/if}</td>
      <td class="number">{report?.revision}</td>
      <td class="number">{report?.pid}</td>
      <td class="number">{report?.starts}</td>
    {/snippet}
  </Table>
</Section>
