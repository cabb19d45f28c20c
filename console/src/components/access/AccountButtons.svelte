<!-- Resets the credentials of a user or a member, or deletes the account. Either change can need approval. -->
<script lang="ts">
  import type { OperationResponse, User } from '../../api/generated';
  import { send } from '../../api/http';
  import { session } from '../../api/session.svelte';
  import { t } from '../../i18n/index.svelte';
  import ActionButton from '../ui/ActionButton.svelte';
  import FormDialog from '../ui/FormDialog.svelte';
  import UserChangeResult from './UserChangeResult.svelte';

  interface Props {
    user: User;
    /** The account's path in the API. */
    path: string;
    permission: string;
    deleteLabel: string;
    onchanged: () => void;
  }

  let { user, path, permission, deleteLabel, onchanged }: Props = $props();

  let response = $state.raw<User | OperationResponse>();

  const text = $derived(t().users);
  // Either change ends the account's sessions, so this page could not even show the new password.
  const isOwn = $derived(user.name === session.user);

  function finish(close: () => void) {
    close();
    response = undefined;
    onchanged();
  }
</script>

{#snippet button(label: string, effect: string, blocked: string | false, request: () => Promise<typeof response>)}
  <ActionButton {label} {permission} {blocked}>
    {#snippet dialog(close)}
      <FormDialog title={label} subject={user.name} effects={[effect]} hasResult={!!response} onsubmit={async () => (response = await request())} onclose={() => finish(close)}>
        {#snippet result()}<UserChangeResult name={user.name} response={response!} />{/snippet}
      </FormDialog>
    {/snippet}
  </ActionButton>
{/snippet}

{#if !user.service}{@render button(text.reset, text.resetEffect, isOwn && text.ownReset, () => send('POST', `${path}/reset`, {}))}{/if}
{@render button(deleteLabel, text.deleteEffect, isOwn && text.ownDelete, () => send('DELETE', path))}
