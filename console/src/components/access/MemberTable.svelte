<!-- Lists and manages a tenant's members. -->
<script lang="ts">
  import type { User, UserList } from '../../api/generated';
  import { apiPath, get } from '../../api/http';
  import { Query } from '../../api/request.svelte';
  import { t } from '../../i18n/index.svelte';
  import { formatGrant, splitGrant } from '../../model/grant';
  import { isWithin } from '../../model/scope';
  import ActionButton from '../ui/ActionButton.svelte';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import Loading from '../ui/Loading.svelte';
  import Section from '../ui/Section.svelte';
  import Table from '../ui/Table.svelte';
  import AccountButtons from './AccountButtons.svelte';
  import MemberDialog from './MemberDialog.svelte';
  import ServiceTokensButton from './ServiceTokensButton.svelte';
  import UserStatus from './UserStatus.svelte';

  /** With a `scope`, only the members who have a role there are shown. */
  let { tenant, scope }: { tenant: string; scope?: string } = $props();

  const members = new Query<UserList>();
  /** The member in the dialog; `null` for a new one. */
  let editing = $state.raw<User | null>();

  const title = $derived(t().members.of(scope ?? tenant));
  const columns = $derived([t().signIn.user, t().users.display, t().users.roles, t().fields.status, t().fields.actions]);
  const pathOf = ({ name }: User) => apiPath('tenants', tenant, 'members', name.split('@')[0]!);
  const hasRole = ({ roles }: User) => !scope || roles.some((grant) => isWithin(scope, splitGrant(grant).scope));

  function reload() {
    editing = undefined;
    void members.load(() => get(apiPath('tenants', tenant, 'members')));
  }
  reload();
</script>

<Section {title}>
  {#snippet aside()}<ActionButton label="{t().members.add}…" permission="members.write" onclick={() => (editing = null)} />{/snippet}
  <ErrorMessage problem={members.problem} />
  {#if members.value}
    <Table label={title} {columns} items={members.value.items.filter(hasRole)} key={({ name }) => name}>
      {#snippet row(user)}
        <th class="nowrap">{user.name}</th>
        <td>{user.display}</td>
        <td>{user.roles.map((grant) => formatGrant(t().roles, grant)).join(', ')}</td>
        <td class="nowrap"><UserStatus {user} /></td>
        <td>
          <div class="toolbar">
            <ActionButton label="{t().members.manage}…" permission="members.write" onclick={() => (editing = user)} />
            {#if user.service}<ServiceTokensButton user={user.name} permission="members.write" />{/if}
            <AccountButtons {user} path={pathOf(user)} permission="members.write" deleteLabel={t().members.remove} onchanged={reload} />
          </div>
        </td>
      {/snippet}
    </Table>
    <p class="more small muted">{t().members.othersOmitted}</p>
  {:else if members.busy}
    <Loading />
  {/if}
</Section>
{#if editing !== undefined}<MemberDialog {tenant} scope={scope ?? tenant} user={editing} onclose={reload} />{/if}
