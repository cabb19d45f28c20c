<!-- Changes the password. `current` skips the prompt for a password that was just entered. -->
<script lang="ts">
  import { Mutation } from '../../api/request.svelte';
  import { session } from '../../api/session.svelte';
  import { t } from '../../i18n/index.svelte';
  import ErrorMessage from '../ui/ErrorMessage.svelte';

  let { current = '', ondone }: { current?: string; ondone?: () => void } = $props();

  const mutation = new Mutation();
  let old = $state('');
  let password = $state('');
  let confirmation = $state('');
  let code = $state('');
  const mismatch = $derived(confirmation !== '' && password !== confirmation);

  async function submit(event: SubmitEvent) {
    event.preventDefault();
    if (password !== confirmation) return;
    if (await mutation.run(() => session.changePassword(current || old, password, code))) ondone?.();
  }
</script>

<form onsubmit={submit}>
  <input type="text" name="username" autocomplete="username" value={session.user} hidden />
  {#if !current}
    <label>
      {t().password.old}
      <input type="password" name="old" autocomplete="current-password" required bind:value={old} />
    </label>
  {/if}
  <label>
    {t().password.new}
    <input type="password" name="new" autocomplete="new-password" required minlength="12" bind:value={password} />
  </label>
  <p class="small muted">{t().password.rule}</p>
  <label>
    {t().password.confirm}
    <input type="password" name="confirm" autocomplete="new-password" required aria-invalid={mismatch} bind:value={confirmation} />
  </label>
  {#if mismatch}<p class="small">{t().password.mismatch}</p>{/if}
  {#if session.current?.second_factor}
    <label>
      {t().signIn.code}
      <input name="code" autocomplete="one-time-code" autocapitalize="none" spellcheck="false" required bind:value={code} />
    </label>
  {/if}
  <ErrorMessage problem={mutation.problem} />
  <div><button class="primary" disabled={mutation.busy || mismatch}>{t().password.set}</button></div>
</form>

<style>
  form {
    display: grid;
    gap: var(--s3);
  }

  input:not([hidden]) {
    margin-top: var(--s1);
  }
</style>
