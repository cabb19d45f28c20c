<!-- Selects the tenant, project or environment that will own a new resource. -->
<script lang="ts">
  import { onMount } from 'svelte';
  import { Query } from '../../api/request.svelte';
  import { listPaths } from '../../api/resources';
  import { session } from '../../api/session.svelte';
  import { t } from '../../i18n/index.svelte';
  import { SCOPE_KINDS } from '../../model/scope';
  import ErrorMessage from '../ui/ErrorMessage.svelte';

  interface Props {
    level: Exclude<keyof typeof SCOPE_KINDS, 'platform'>;
    /** Empty for the built-in scope. */
    value: string;
    onchange: (scope: string) => void;
  }

  let { level, value, onchange }: Props = $props();

  const id = $props.id();
  const scopes = new Query<string[]>();
  const required = session.isTenantUser;
  const options = $derived(new Set([...(scopes.value ?? []), value].filter(Boolean)));

  onMount(async () => {
    await scopes.load(() => listPaths(SCOPE_KINDS[level]));
    if (required && !value && scopes.value?.length === 1) onchange(scopes.value[0]!);
  });
</script>

<div>
  <label for={id}>{t().fields[level === 'any' ? 'scope' : level]}</label>
  <select {id} {required} bind:value={() => value, onchange}>
    <option value="">{required ? '' : t().cloud.builtIn}</option>
    {#each options as option (option)}<option>{option}</option>{/each}
  </select>
  <ErrorMessage problem={scopes.problem} />
</div>

<style>
  label {
    font-weight: 600;
  }
</style>
