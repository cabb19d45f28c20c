<!-- Enrolls a TOTP authenticator and shows the recovery codes. -->
<script lang="ts">
  import { onMount } from 'svelte';
  import { encode } from 'uqr';
  import type { RecoveryCodes, TotpSetup } from '../../api/generated';
  import { get, send } from '../../api/http';
  import { Mutation } from '../../api/request.svelte';
  import { session } from '../../api/session.svelte';
  import { t } from '../../i18n/index.svelte';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import Secret from '../ui/Secret.svelte';

  let { ondone }: { ondone: () => void } = $props();

  const mutation = new Mutation();
  let setup = $state.raw<TotpSetup | null>(null);
  let form = $state({ password: '', code: '', new_code: '' });
  let recovery = $state.raw<string[]>([]);

  const qrCode = $derived(setup && encode(setup.uri, { border: 4 }));
  const path = $derived(qrCode?.data.flatMap((row, y) => row.flatMap((dark, x) => (dark ? [`M${x} ${y}h1v1h-1z`] : []))).join('') ?? '');

  onMount(
    () =>
      void mutation.run(async () => {
        setup = await get<TotpSetup>('/v1/session/second-factor');
      }),
  );

  async function submit(event: SubmitEvent) {
    event.preventDefault();
    const done = await mutation.run(async () => {
      const body = { ...form, secret: setup?.secret };
      recovery = (await send<RecoveryCodes>('POST', '/v1/session/second-factor', body)).recovery_codes;
    });
    if (done) ondone();
  }
</script>

{#if recovery.length > 0}
  <Secret title={t().totp.recovery} texts={recovery} note={t().totp.note} />
{:else}
  {#if setup && qrCode}
    <p>{t().totp.scan}</p>
    <div class="setup">
      <svg viewBox="0 0 {qrCode.size} {qrCode.size}" role="img" aria-label={t().totp.qrCode}><path d={path} /></svg>
      <code>{setup.secret}</code>
    </div>
  {/if}
  <form onsubmit={submit}>
    <input type="text" name="username" autocomplete="username" value={session.user} hidden />
    <label>
      {t().totp.code}
      <input name="new-code" inputmode="numeric" autocomplete="off" required bind:value={form.new_code} />
    </label>
    {#if session.current?.second_factor}
      <label>
        {t().totp.old}
        <input name="code" autocomplete="one-time-code" autocapitalize="none" required bind:value={form.code} />
      </label>
    {/if}
    <label>
      {t().signIn.password}
      <input type="password" name="password" autocomplete="current-password" required bind:value={form.password} />
    </label>
    <ErrorMessage problem={mutation.problem} />
    <div><button class="primary" disabled={mutation.busy || !setup}>{t().totp.enable}</button></div>
  </form>
{/if}

<style>
  form {
    display: grid;
    gap: var(--s3);
  }

  .setup {
    display: grid;
    gap: var(--s2);
    justify-items: center;
    margin: var(--s3) 0;
  }

  /* Scanners need dark modules on a light background in both themes. */
  svg {
    width: 220px;
    background: #fff;
    fill: #000;
    shape-rendering: crispEdges;
  }

  code {
    overflow-wrap: anywhere;
    user-select: all;
  }

  input:not([hidden]) {
    margin-top: var(--s1);
  }
</style>
