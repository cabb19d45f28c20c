<!-- The signed-in user's roles, credentials and sign-out. -->
<script lang="ts">
  import { Mutation } from '../../api/request.svelte';
  import { session } from '../../api/session.svelte';
  import { t } from '../../i18n/index.svelte';
  import { formatTime } from '../../model/format';
  import { formatGrant } from '../../model/grant';
  import { navigate } from '../../router.svelte';
  import Dialog from '../ui/Dialog.svelte';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import AccessTokens from './AccessTokens.svelte';
  import PasswordForm from './PasswordForm.svelte';
  import TotpForm from './TotpForm.svelte';

  let { onclose }: { onclose: () => void } = $props();

  const mutation = new Mutation();

  async function signOut() {
    // The next user starts at the overview.
    if (await mutation.run(() => session.signOut())) navigate('/');
  }

  let editing = $state<'password' | 'totp' | 'tokens' | null>(null);
  const current = $derived(session.current);
</script>

<Dialog title={session.user} {onclose}>
  <p>{current?.roles.map((grant) => formatGrant(t().roles, grant)).join(', ')}</p>
  {#if current?.expires_at}<p class="muted">{t().account.expires(formatTime(current.expires_at))}</p>{/if}
  {#if current && !editing}
    <p class="muted">{current.second_factor ? t().totp.enabled : t().totp.disabled}</p>
  {/if}
  {#if editing === 'password'}
    <div class="change"><PasswordForm ondone={onclose} /></div>
  {:else if editing === 'totp'}
    <div class="change"><TotpForm ondone={() => void session.refresh()} /></div>
  {:else if editing === 'tokens'}
    <div class="change"><AccessTokens user={session.user} /></div>
  {/if}
  <ErrorMessage problem={mutation.problem} />
  <div class="actions">
    {#if !editing}
      <button type="button" onclick={() => (editing = 'password')}>{t().account.change}</button>
      <button type="button" onclick={() => (editing = 'totp')}>{t().totp.title}</button>
      <button type="button" onclick={() => (editing = 'tokens')}>{t().tokens.title}</button>
    {/if}
    <button type="button" onclick={signOut}>{t().account.signOut}</button>
    <button type="button" onclick={onclose}>{t().close}</button>
  </div>
</Dialog>

<style>
  .change {
    margin-top: var(--s4);
  }
</style>
