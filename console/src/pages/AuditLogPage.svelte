<!-- Searches the audit log, newest entries first. -->
<script lang="ts">
  import type { AuditPage } from '../api/generated';
  import { get } from '../api/http';
  import { Query } from '../api/request.svelte';
  import { scopes } from '../api/scopes.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import PeriodInput from '../components/ui/PeriodInput.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import Table from '../components/ui/Table.svelte';
  import { t } from '../i18n/index.svelte';
  import { formatTime } from '../model/format';
  import { queryString } from '../model/routes';

  const log = new Query<AuditPage>();
  const filter = $state({ user: '', action: '', result: '', period: '' });
  const text = $derived(t().audit);

  /** Loads the first page, or appends the page after `previous`. */
  const load = (previous?: AuditPage | null) =>
    log.load(async (isCurrent) => {
      const fetchPage = (before?: number | null) => get<AuditPage>(`/v1/audit${queryString({ ...filter, scope: scopes.selected, before: String(before ?? '') })}`);
      let page = await fetchPage(previous?.next);
      // A long search of the archive returns empty pages.
      while (page.items.length === 0 && page.next != null && isCurrent()) page = await fetchPage(page.next);
      return { ...page, items: [...(previous?.items ?? []), ...page.items] };
    });
  void load();

  function onsubmit(event: SubmitEvent) {
    event.preventDefault();
    void load();
  }
</script>

<div class="page-header">
  <h1>{t().nav.audit}</h1>
  <form class="inline-form" {onsubmit}>
    <label>{text.user} <input bind:value={filter.user} /></label>
    <label>{text.action} <input placeholder="operations.create" bind:value={filter.action} /></label>
    <label>{text.result} <input list="audit-results" placeholder="done" bind:value={filter.result} /></label>
    <datalist id="audit-results">
      {#each Object.entries(text.results) as [value, label] (value)}<option {value}>{label}</option>{/each}
    </datalist>
    <PeriodInput bind:value={filter.period} />
    <button disabled={log.busy}>{t().search}</button>
  </form>
</div>
<ErrorMessage problem={log.problem} />
{#if log.value}
  <Table
    label={t().nav.audit}
    columns={['#', t().fields.at, text.user, text.action, t().fields.object, text.result, t().fields.from]}
    items={log.value.items}
  >
    {#snippet row({ seq, at, user, action, object, approval, before, after, result, via, from })}
      <td class="muted">{seq}</td>
      <td class="nowrap">{formatTime(at)}</td>
      <th>{user}</th>
      <td><code>{action}</code></td>
      <td>
        {object}
        {#if approval}<span class="muted">{t().approval.requestedBy(approval)}</span>{/if}
        {#if before !== null || after !== null}
          <details>
            <summary>{text.change}</summary>
            {text.before}
            <pre>{JSON.stringify(before, null, 2)}</pre>
            {text.after}
            <pre>{JSON.stringify(after, null, 2)}</pre>
          </details>
        {/if}
      </td>
      <td>
        {#if text.results[result]}{text.results[result]}{:else}<StatusLabel tone="critical">
            {t().problems[result] ?? result}
          </StatusLabel>{/if}
      </td>
      <td class="muted">{text.via[via]}, {from}</td>
    {/snippet}
  </Table>
  {#if log.value.next != null}<button class="more" type="button" disabled={log.busy} onclick={() => load(log.value)}>
      {t().more}
    </button>{/if}
{:else if log.busy}
  <Loading />
{/if}
