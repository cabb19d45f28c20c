<!-- Lists and manages users and service accounts. -->
<script lang="ts">
  import type { User, UserList } from '../api/generated';
  import { apiPath, get } from '../api/http';
  import { Query } from '../api/request.svelte';
  import AccountButtons from '../components/access/AccountButtons.svelte';
  import ServiceTokensButton from '../components/access/ServiceTokensButton.svelte';
  import UserDialog from '../components/access/UserDialog.svelte';
  import UserStatus from '../components/access/UserStatus.svelte';
  import ActionButton from '../components/ui/ActionButton.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import Table from '../components/ui/Table.svelte';
  import { t } from '../i18n/index.svelte';
  import { formatTime } from '../model/format';
  import { formatGrant } from '../model/grant';

  const users = new Query<UserList>();
  /** The user in the dialog; `null` for a new one. */
  let editing = $state.raw<User | null>();

  function reload() {
    editing = undefined;
    void users.load(() => get('/v1/users'));
  }
  reload();
</script>

<div class="page-header">
  <h1>{t().nav.users}</h1>
  <div class="toolbar"><ActionButton primary label="{t().users.create}…" permission="users.write" onclick={() => (editing = null)} /></div>
</div>
<ErrorMessage problem={users.problem} />
{#if users.value}
  {const columns = $derived([t().signIn.user, t().users.display, t().users.roles, t().fields.status, t().fields.created_at, t().fields.actions])}
  <Table label={t().nav.users} {columns} items={users.value.items} key={({ name }) => name}>
    {#snippet row(user)}
      <th class="nowrap">{user.name}</th>
      <td>{user.display}</td>
      <td>{user.roles.map((grant) => formatGrant(t().roles, grant)).join(', ')}</td>
      <td class="nowrap"><UserStatus {user} /></td>
      <td class="nowrap">{formatTime(user.created_at)}</td>
      <td>
        <div class="toolbar">
          <ActionButton label="{t().resources.edit}…" permission="users.write" onclick={() => (editing = user)} />
          {#if user.service}<ServiceTokensButton user={user.name} permission="access-tokens.write" />{/if}
          <AccountButtons {user} path={apiPath('users', user.name)} permission="users.write" deleteLabel={t().users.delete} onchanged={reload} />
        </div>
      </td>
    {/snippet}
  </Table>
{:else if users.busy}
  <Loading />
{/if}
{#if editing !== undefined}<UserDialog user={editing} onclose={reload} />{/if}
