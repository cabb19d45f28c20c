<!-- Creates or edits a user. Some changes require approval. -->
<script lang="ts">
  import type { OperationResponse, User, UserRequest } from '../../api/generated';
  import { apiPath, precondition, send } from '../../api/http';
  import { t, translate } from '../../i18n/index.svelte';
  import { isScoped, parseGrants } from '../../model/grant';
  import { TENANT_ROLES } from '../../model/scope';
  import FormDialog from '../ui/FormDialog.svelte';
  import UserChangeResult from './UserChangeResult.svelte';

  let { user, onclose }: { user: User | null; onclose: () => void } = $props();

  // svelte-ignore state_referenced_locally
  const { name = '', display = '', roles = [], disabled = false, service = false, provider_name = '', revision } = user ?? {};
  const form = $state({ name, display, disabled, service, provider_name });
  let globalRoles = $state(roles.filter((grant) => !isScoped(grant)));
  let scopedRoles = $state(roles.filter(isScoped).join(' '));
  let tenantScope = $state('');
  let response = $state.raw<User | OperationResponse>();

  const tenantRoles = $derived(globalRoles.filter((role) => TENANT_ROLES.includes(role)));
  const withScope = (role: string) => (tenantRoles.includes(role) && tenantScope.trim() ? `${role}@${tenantScope.trim()}` : role);
  const grants = $derived([...globalRoles.map(withScope), ...parseGrants(scopedRoles)]);

  function grant(role: string, isGranted: boolean) {
    globalRoles = isGranted ? [...globalRoles, role] : globalRoles.filter((other) => other !== role);
  }

  async function onsubmit() {
    const { name, ...fields } = form;
    response = await send('PUT', apiPath('users', name), { ...fields, roles: grants } satisfies UserRequest, precondition(revision));
  }
</script>

<FormDialog
  title={name || t().users.create}
  submitLabel={t().save}
  blocked={grants.length === 0 && t().forms.chooseRole}
  hasResult={!!response && ('spec' in response || !!response.one_time_password)}
  {onsubmit}
  {onclose}
>
  {#if !user}
    <label>
      {t().signIn.user}
      <input required pattern="[a-z0-9]([a-z0-9\-]*[a-z0-9])?" maxlength="63" autocapitalize="none" bind:value={form.name} />
    </label>
  {/if}
  <label>{t().users.display} <input maxlength="100" bind:value={form.display} /></label>
  {#if !form.service}
    <label>
      {t().users.providerName}
      <input maxlength="255" placeholder="li.wei@bank.example" autocapitalize="none" spellcheck="false" bind:value={form.provider_name} />
    </label>
  {/if}
  <fieldset>
    <legend>{t().users.roles}</legend>
    {#each Object.entries(t().roles) as [role, label] (role)}
      <label>
        <input type="checkbox" value={role} bind:checked={() => globalRoles.includes(role), (isGranted) => grant(role, isGranted)} />
        {label} <span class="muted">{translate(t().roleDescriptions, role)}</span>
      </label>
    {/each}
  </fieldset>
  {#if tenantRoles.length > 0}
    <label>
      {t().users.tenantScope}
      <input required={tenantRoles.includes('tenant-admin')} placeholder="emei/loans" autocapitalize="none" bind:value={tenantScope} />
    </label>
  {/if}
  <label>
    {t().users.scopedRoles}
    <input placeholder="operator@dc:chengdu-1" autocapitalize="none" spellcheck="false" bind:value={scopedRoles} />
    <span class="small muted">{t().users.scopeHelp}</span>
  </label>
  {#if user}
    <label><input type="checkbox" bind:checked={form.disabled} /> {t().users.disabled}</label>
  {:else}
    <label><input type="checkbox" bind:checked={form.service} /> {t().users.service}</label>
  {/if}
  {#snippet result()}
    <UserChangeResult name={form.name} response={response!} />
  {/snippet}
</FormDialog>
