<!-- The audit entries that match a filter, newest first: who did what to which object, and what changed. -->
<script lang="ts">
  import { untrack } from 'svelte';
  import { discovery } from '../../api/discovery.svelte';
  import type { AuditPage } from '../../api/generated';
  import { get } from '../../api/http';
  import { Query } from '../../api/request.svelte';
  import { serverText, t } from '../../i18n/index.svelte';
  import { changesOf, operationOf } from '../../model/audit';
  import { formatDateTime } from '../../model/format';
  import { eventLabel } from '../../model/operation';
  import { pathTo, queryString } from '../../model/routes';
  import { withNames } from '../../model/scope';
  import { pageTitle } from '../shell/menu';
  import ChangeTable from '../ui/ChangeTable.svelte';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';
  import Table from '../ui/Table.svelte';

  /** `filter` has the query parameters of `/v1/audit`. */
  let { filter }: { filter: Record<string, string> } = $props();

  /** A search of the archive takes longer than other reads. */
  const TIMEOUT_MS = 25_000;

  const log = new Query<AuditPage>();
  const text = $derived(t().audit);
  const columns = $derived([t().fields.at, text.user, text.action, t().fields.object, text.result]);
  const query = $derived(queryString(filter));

  /** Loads the first page, or appends the page after `previous`. */
  const load = (previous?: AuditPage | null) =>
    log.load(async (isCurrent) => {
      const fetchPage = (before?: number | null) => get<AuditPage>(`/v1/audit${queryString({ ...filter, before: String(before ?? '') })}`, TIMEOUT_MS);
      let page = await fetchPage(previous?.next);
      // A long search of the archive returns empty pages.
      while (page.items.length === 0 && page.next != null && isCurrent()) page = await fetchPage(page.next);
      return { ...page, items: [...(previous?.items ?? []), ...page.items] };
    });

  $effect(() => {
    void query;
    void untrack(load);
    return () => log.reset();
  });
</script>

{#snippet named(object: string)}
  {const [plural = '', id, ...rest] = $derived(object.split('/'))}
  {#if id && discovery.find(plural)}
    <span class="muted">{pageTitle(plural)}</span> <a href={pathTo(plural, id)}>{withNames([id, ...rest].join('/'))}</a>
  {:else}
    <span translate="no">{withNames(object)}</span>
  {/if}
{/snippet}

<ErrorMessage problem={log.problem} />
{#if log.value || !log.problem}
  <Table label={t().nav.audit} {columns} items={log.value?.items}>
    {#snippet row(entry)}
      {const { seq, at, user, action, object, scope, approval, before, after, result, via, from } = $derived(entry)}
      {const operation = $derived(operationOf(entry))}
      {const changes = $derived(changesOf(entry))}
      <td class="nowrap">{formatDateTime(at)}<p class="small muted">#{seq}</p></td>
      <td><strong>{user}</strong><p class="small muted">{text.via[via]}, {from}</p></td>
      <td>
        {operation?.event ? eventLabel(t().events, operation.event) : (t().actions[action] ?? action)}
        <p><code class="muted">{action}</code></p>
      </td>
      <td class="object">
        {#if operation}
          {const [title, ...remarks] = $derived(serverText(operation.summary).split(/(?<=;) |(?<=；)/))}
          <a href={pathTo('operations', operation.name)}>{title || withNames(operation.name)}</a>
          <span class="small muted">{remarks.join(' ')}</span>
        {:else}
          {@render named(object)}
        {/if}
        {#if scope}<span class="tag">{scope}</span>{/if}
        {#if approval}<p class="muted">{t().approval.requestedBy(approval)}</p>
        {:else if operation?.reason}<p class="muted">{serverText(operation.reason)}</p>{/if}
        {#if before !== null || after !== null}
          <details>
            <summary>{text.change}</summary>
            {#if changes.length > 0}<ChangeTable label={text.change} {changes} />{/if}
            <details open={changes.length === 0}>
              <summary>{text.record}</summary>
              <pre>{JSON.stringify({ object, before, after }, null, 2)}</pre>
            </details>
          </details>
        {/if}
      </td>
      <td>
        {#if text.results[result]}{text.results[result]}{:else}<StatusLabel tone="critical">{t().problems[result] ?? result}</StatusLabel>{/if}
      </td>
    {/snippet}
  </Table>
{/if}
{#if log.value?.next != null}<button class="more" type="button" disabled={log.busy} onclick={() => load(log.value)}>{t().more}</button>{/if}

<style>
  .object {
    width: 45%;
    min-width: 240px;
    overflow-wrap: anywhere;
  }
</style>
