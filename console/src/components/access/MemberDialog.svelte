<!-- Adds or edits a tenant's member. -->
<script lang="ts">
  import type { OperationResponse, User, UserRequest } from '../../api/generated';
  import { apiPath, precondition, send } from '../../api/http';
  import { scopes } from '../../api/scopes.svelte';
  import { t, translate } from '../../i18n/index.svelte';
  import { splitGrant } from '../../model/grant';
  import { TENANT_ROLES, isWithin } from '../../model/scope';
  import FormDialog from '../ui/FormDialog.svelte';
  import UserChangeResult from './UserChangeResult.svelte';

  /** `scope` is suggested for a new role. */
  let { tenant, scope, user, onclose }: { tenant: string; scope: string; user: User | null; onclose: () => void } = $props();

  // svelte-ignore state_referenced_locally
  const { name = '', display = '', roles = [`member@${scope}`], disabled = false, service = false, provider_name = '', revision } = user ?? {};
  const form = $state({ name: name.split('@')[0]!, display, disabled, service, provider_name, grants: roles.map(splitGrant) });
  let response = $state.raw<User | OperationResponse>();

  const path = $derived(apiPath('tenants', tenant, 'members', form.name));
  const ownScopes = $derived(scopes.paths.filter((other) => isWithin(other, tenant)));

  async function save() {
    const roles = form.grants.map(({ role, scope }) => `${role}@${scope}`);
    const request: UserRequest = { display: form.display, disabled: form.disabled, service: form.service, provider_name: form.provider_name, roles };
    response = await send('PUT', path, request, precondition(revision));
  }
</script>

<FormDialog
  title={name || t().members.add}
  submitLabel={t().save}
  hasResult={!!response && ('spec' in response || !!response.one_time_password)}
  onsubmit={save}
  {onclose}
>
  {#if !user}
    <div>
      <label>{t().signIn.user} <input required pattern="[a-z](-?[a-z0-9])*" maxlength="63" autocapitalize="none" bind:value={form.name} /></label>
      <p class="small muted">{t().members.signsInAs} <code>{form.name || '…'}@{tenant}</code></p>
    </div>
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
    {#each form.grants as grant, index (grant)}
      <div class="grant">
        <select aria-label={t().users.roles} bind:value={grant.role}>
          {#each TENANT_ROLES as role (role)}<option value={role}>{translate(t().roles, role)}</option>{/each}
        </select>
        <select aria-label={t().fields.scope} bind:value={grant.scope}>
          {#each new Set([...ownScopes, grant.scope]) as option (option)}<option>{option}</option>{/each}
        </select>
        {#if form.grants.length > 1}<button type="button" onclick={() => form.grants.splice(index, 1)}>{t().resources.remove}</button>{/if}
      </div>
    {/each}
    <p><button type="button" onclick={() => form.grants.push({ role: 'member', scope })}>{t().resources.add}</button></p>
  </fieldset>
  {#if user}
    <label><input type="checkbox" bind:checked={form.disabled} /> {t().users.disabled}</label>
  {:else}
    <label><input type="checkbox" bind:checked={form.service} /> {t().users.service}</label>
  {/if}
  {#snippet result()}<UserChangeResult name="{form.name}@{tenant}" response={response!} />{/snippet}
</FormDialog>

<style>
  .grant {
    display: grid;
    grid-template-columns: minmax(0, 1fr) minmax(0, 1fr) auto;
    gap: var(--s2);
    margin-bottom: var(--s2);
  }
</style>
