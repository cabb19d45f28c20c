<!-- Creates a resource in one of the scopes in which the user may do so, and opens its page. -->
<script lang="ts">
  import { discovery } from '../../api/discovery.svelte';
  import { isPermitted, writableScopes } from '../../api/permissions.svelte';
  import { scopes } from '../../api/scopes.svelte';
  import { kindLabel, t } from '../../i18n/index.svelte';
  import type { ResourceDraft } from '../../model/resource';
  import { resultPath } from '../../model/routes';
  import { BUILT_IN, isWithin, levelOf, overlaps } from '../../model/scope';
  import { navigate } from '../../router.svelte';
  import ServiceDialog from '../catalog/ServiceDialog.svelte';
  import EnvironmentDialog from '../cloud/EnvironmentDialog.svelte';
  import MachineDialog from '../cloud/MachineDialog.svelte';
  import ActionButton from '../ui/ActionButton.svelte';
  import EditDialog from './EditDialog.svelte';

  interface Props {
    plural: string;
    /** Narrows the choice of scopes; empty for all. */
    scope: string;
    primary?: boolean;
    template?: (() => ResourceDraft) | undefined;
  }

  let { plural, scope, primary = false, template }: Props = $props();

  /** These forms need no schema, so they also work before discovery has responded. */
  const OWN_FORMS = [
    { plural: 'environments', kind: 'Environment', level: 'project', Dialog: EnvironmentDialog },
    { plural: 'machines', kind: 'Machine', level: 'environment', Dialog: MachineDialog },
    { plural: 'services', kind: 'Service', level: 'environment', Dialog: ServiceDialog },
  ] as const;

  const own = $derived(OWN_FORMS.find((form) => form.plural === plural));
  const discovered = $derived(discovery.find(plural));
  const kind = $derived(own ?? discovered);
</script>

{#if kind}
  {const label = $derived(t().resources.create(kindLabel(kind.kind)))}
  {const offersBuiltIn = $derived(!own && (kind.level === 'platform' || isWithin(BUILT_IN, scope)) && isPermitted('resources.write', BUILT_IN, plural))}
  {const owners = $derived([...(offersBuiltIn ? [''] : []), ...writableScopes(kind, scope)])}
  {const lacksParent = $derived(!scopes.paths.some((path) => levelOf(path) === kind.level && overlaps(path, scope)))}
  <ActionButton
    {label}
    {primary}
    permission={owners.length > 0 || (lacksParent && kind.level !== 'tenant' && isPermitted('resources.write', scope || undefined, plural))}
    blocked={owners.length === 0 && t().cloud[kind.level === 'project' ? 'noProject' : 'noEnvironment']}
  >
    {#snippet dialog(onclose)}
      {#if own?.plural === 'services'}
        <own.Dialog {owners} template={template?.()} {onclose} />
      {:else if own}
        <own.Dialog {owners} {onclose} />
      {:else if discovered}
        <EditDialog title={label} kind={discovered} template={template?.()} {owners} onsaved={(saved) => navigate(resultPath(plural, saved))} {onclose} />
      {/if}
    {/snippet}
  </ActionButton>
{/if}
