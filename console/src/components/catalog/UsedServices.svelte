<!-- The services that an application uses, each with the state of the application's binding. -->
<script lang="ts">
  import type { Application } from '../../api/generated';
  import { live } from '../../api/live.svelte';
  import { serverText, t } from '../../i18n/index.svelte';
  import { pathTo } from '../../model/routes';
  import { idOf } from '../../model/scope';
  import Prose from '../ui/Prose.svelte';
  import Section from '../ui/Section.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';
  import Table from '../ui/Table.svelte';

  let { application }: { application: Application } = $props();

  const { fields, catalog: text } = $derived(t());
  const { uses = {} } = $derived(application.spec);
  const { bindings = {}, binding_errors: errors = {} } = $derived(application.status);
  // An earlier revision that still runs can use a service that the spec has dropped.
  const names = $derived(Object.keys({ ...uses, ...bindings, ...errors }).sort());

  /** The page of the service, or of the application with members. */
  function pageOf(name: string): string | undefined {
    const target = Object.values(live.applications).find(({ metadata }) => metadata.name === name && metadata.scope === application.metadata.scope);
    return target && pathTo(target.spec.service_generation ? 'services' : 'applications', idOf(target.metadata));
  }
</script>

{#if names.length > 0}
  <Section title={text.used}>
    <Table label={text.used} columns={[fields.name, fields.class, text.binding, fields.env]} items={names}>
      {#snippet row(name)}
        {const binding = $derived(bindings[name])}
        {const href = $derived(pageOf(name))}
        <th class="nowrap">{#if href}<a {href}>{name}</a>{:else}{name}{/if}</th>
        <td>{uses[name] ?? '–'}</td>
        <td>
          {#if errors[name]}
            <StatusLabel tone="critical"><Prose text={serverText(errors[name])} /></StatusLabel>
          {:else}
            <StatusLabel tone={binding?.has_account ? 'ok' : 'warning'}>{binding?.has_account ? text.hasAccount : text.awaitsAccount}</StatusLabel>
          {/if}
        </td>
        <td><code>{Object.keys(binding?.variables ?? {}).join(' ')}</code></td>
      {/snippet}
    </Table>
  </Section>
{/if}
