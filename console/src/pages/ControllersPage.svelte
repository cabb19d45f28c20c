<!-- The leader's controllers with their load and last result, and the objects that fail to reconcile. -->
<script lang="ts">
  import type { ControllerView } from '../api/generated';
  import { get } from '../api/http';
  import { Query } from '../api/request.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import Prose from '../components/ui/Prose.svelte';
  import Section from '../components/ui/Section.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import Table from '../components/ui/Table.svelte';
  import { serverText, t } from '../i18n/index.svelte';
  import { formatTime } from '../model/format';

  const POLL_MS = 5_000;

  const controllers = new Query<ControllerView[]>();
  $effect(() => controllers.poll(POLL_MS, () => get('/v1/controllers')));

  const text = $derived(t().controllers);
  const columns = $derived([text.controller, text.result, text.queued, text.running, text.runs, text.errors, text.lastRun]);
  const failures = $derived(
    (controllers.value ?? []).flatMap((controller) => controller.failures.map((failure) => ({ ...failure, controller: controller.name }))),
  );
</script>

<div class="page-header"><h1>{t().nav.controllers}</h1></div>
{#if controllers.problem}
  <ErrorMessage problem={controllers.problem} />
{:else if controllers.value}
  {#if failures.length > 0}
    <Section title={text.failures}>
      <Table label={text.failures} columns={[text.controller, text.object, text.lastAttempt, text.error]} items={failures}>
        {#snippet row({ controller, key, at, error })}
          <td>{controller}</td>
          <td>{key}</td>
          <td>{formatTime(at)}</td>
          <td><Prose text={serverText(error)} /></td>
        {/snippet}
      </Table>
    </Section>
  {/if}
  <Table label={t().nav.controllers} {columns} items={controllers.value}>
    {#snippet row({ name, failing, queued, running, reconciliations, errors, last })}
      <td>{name}</td>
      <td>
        {#if failing > 0}<StatusLabel tone="warning">{text.failing(failing)}</StatusLabel>
        {:else if last}<StatusLabel tone="ok">{text.ok}</StatusLabel>
        {:else}{text.notRun}{/if}
      </td>
      <td>{queued}</td>
      <td>{running}</td>
      <td>{reconciliations}</td>
      <td>{errors}</td>
      <td>{last ? formatTime(last.at) : '–'}</td>
    {/snippet}
  </Table>
{:else}
  <Loading />
{/if}
