<!-- Lists and manages users and service accounts. -->
<script lang="ts">
  import type { User, UserList } from '../api/generated';
  import { get } from '../api/http';
  import { Query } from '../api/request.svelte';
  import AccessTokens from '../components/access/AccessTokens.svelte';
  import UserDialog from '../components/access/UserDialog.svelte';
  import ActionButton from '../components/ui/ActionButton.svelte';
  import Dialog from '../components/ui/Dialog.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import Table from '../components/ui/Table.svelte';
  import { t } from '../i18n/index.svelte';
  import { formatTime } from '../model/format';
  import { formatGrant } from '../model/grant';
  import type { Tone } from '../model/unit';

  const users = new Query<UserList>();
  /** The user in the dialog; `null` for a new one. */
  let editing = $state.raw<User | null>();

  function reload() {
    editing = undefined;
    void users.load(() => get('/v1/users'));
  }
  reload();

  function statusOf(user: User): [Tone, string] {
    if (user.disabled) return ['critical', t().users.disabled];
    if (user.locked_until) return ['warning', t().users.locked(formatTime(user.locked_until))];
    if (user.must_change_password) return ['warning', t().users.mustChangePassword];
    return ['ok', t().users[user.service ? 'service' : user.second_factor ? 'activeWithTotp' : 'active']];
  }
</script>

<div class="page-header">
  <h1>{t().nav.users}</h1>
  <div class="toolbar"><ActionButton primary label="{t().users.create}…" permission="users.write" onclick={() => (editing = null)} /></div>
</div>
<ErrorMessage problem={users.problem} />
{#if users.value}
  {@const columns = [t().signIn.user, t().users.display, t().users.roles, t().fields.status, t().fields.created_at, t().fields.actions]}
  <Table label={t().nav.users} {columns} items={users.value.items}>
    {#snippet row(user)}
      {@const [tone, status] = statusOf(user)}
      <th class="nowrap">{user.name}</th>
      <td>{user.display}</td>
      <td>{user.roles.map((grant) => formatGrant(t().roles, grant)).join(', ')}</td>
      <td class="nowrap"><StatusLabel {tone}>{status}</StatusLabel></td>
      <td class="nowrap">{formatTime(user.created_at)}</td>
      <td>
        <ActionButton label="{t().resources.edit}…" permission="users.write" onclick={() => (editing = user)} />
        {#if user.service}
          <ActionButton label={t().tokens.title} permission="users.write">
            {#snippet dialog(onclose)}
              <Dialog title={user.name} {onclose}>
                <AccessTokens user={user.name} />
                <div class="actions"><button type="button" onclick={onclose}>{t().close}</button></div>
              </Dialog>
            {/snippet}
          </ActionButton>
        {/if}
      </td>
    {/snippet}
  </Table>
{:else if users.busy}
  <Loading />
{/if}
{#if editing !== undefined}<UserDialog user={editing} onclose={reload} />{/if}
