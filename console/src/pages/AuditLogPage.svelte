<!-- Searches the audit log. -->
<script lang="ts">
  import { discovery } from '../api/discovery.svelte';
  import { Query } from '../api/request.svelte';
  import { listResources } from '../api/resources';
  import { scopes } from '../api/scopes.svelte';
  import AuditTable from '../components/audit/AuditTable.svelte';
  import { pageTitle } from '../components/shell/menu';
  import PeriodInput from '../components/ui/PeriodInput.svelte';
  import { t } from '../i18n/index.svelte';
  import type { Resource } from '../model/resource';
  import { idOf, labelOf, pathOf } from '../model/scope';

  const id = $props.id();
  const resources = new Query<Resource[]>();
  const form = $state({ user: '', action: '', result: '', period: '', plural: '', name: '' });
  let filter = $state.raw<Record<string, string>>({});

  const text = $derived(t().audit);
  const plurals = $derived([...discovery.readableKinds.map(({ plural }) => plural), 'users'].sort((a, b) => pageTitle(a).localeCompare(pageTitle(b))));
  const existing = $derived(resources.value?.map(({ metadata }) => metadata) ?? []);
  /** A name without its scope stands for all of its namesakes. */
  const ids = $derived(existing.filter((metadata) => [metadata.name, pathOf(metadata)].includes(form.name.trim())).map(idOf));
  const refusals = $derived(Object.entries(t().problems).filter(([code]) => !code.startsWith('console.')));

  $effect(() => {
    const { plural } = form;
    if (plural && plural !== 'users') void resources.load(() => listResources(plural, scopes.selected));
    return () => resources.reset();
  });

  function onsubmit(event: SubmitEvent) {
    event.preventDefault();
    const { plural, name, user, ...rest } = form;
    // A deleted resource is not in the list, and the server resolves its name.
    const objects = (ids.length > 0 ? ids : [name.trim()]).map((id) => `${plural}/${id}`);
    filter = { ...rest, user: user.trim(), object: plural && objects.join() };
  }
</script>

<div class="page-header">
  <h1>{t().nav.audit}</h1>
  <form class="inline-form" {onsubmit}>
    <label>{text.user} <input autocapitalize="none" spellcheck="false" bind:value={form.user} /></label>
    <label>
      {text.action}
      <select bind:value={form.action}>
        <option value="">{t().logs.all}</option>
        {#each Object.entries(t().actions) as [value, label] (value)}<option {value}>{label}</option>{/each}
      </select>
    </label>
    <label>
      {t().fields.object}
      <select bind:value={form.plural} onchange={() => (form.name = '')}>
        <option value="">{t().logs.all}</option>
        {#each plurals as value (value)}<option {value}>{pageTitle(value)}</option>{/each}
      </select>
    </label>
    {#if form.plural}
      <label>{t().fields.name} <input required list={id} autocapitalize="none" spellcheck="false" bind:value={form.name} /></label>
      <datalist {id}>{#each existing.map(labelOf) as value (value)}<option {value}></option>{/each}</datalist>
    {/if}
    <label>
      {text.result}
      <select bind:value={form.result}>
        <option value="">{t().logs.all}</option>
        {#each Object.entries(text.results) as [value, label] (value)}<option {value}>{label}</option>{/each}
        <optgroup label={text.refusals}>
          {#each refusals as [value, label] (value)}<option {value}>{label}</option>{/each}
        </optgroup>
      </select>
    </label>
    <PeriodInput bind:value={form.period} />
    <button>{t().search}</button>
  </form>
</div>
{#if filter['object'] && resources.value && ids.length === 0}<p class="subtitle">{text.unknownName}</p>{/if}
{#key filter}<AuditTable filter={{ ...filter, scope: scopes.selected }} />{/key}
