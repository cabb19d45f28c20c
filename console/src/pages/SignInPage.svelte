<!-- Sign-in with a password or OIDC, and what a user must do first: change the password, or enroll a second factor. -->
<script lang="ts">
  import { onMount } from 'svelte';
  import type { OidcRedirect } from '../api/generated';
  import { get } from '../api/http';
  import { Mutation } from '../api/request.svelte';
  import { session } from '../api/session.svelte';
  import PasswordForm from '../components/access/PasswordForm.svelte';
  import TotpForm from '../components/access/TotpForm.svelte';
  import Logo from '../components/shell/Logo.svelte';
  import Preferences from '../components/shell/Preferences.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import { t } from '../i18n/index.svelte';
  import { navigate, route } from '../router.svelte';

  const TYPING_PAUSE_MS = 300;

  const mutation = new Mutation();
  let user = $state('');
  let password = $state('');
  let code = $state('');
  /** True once the server has accepted the password and requires a second factor. */
  let needsCode = $state(false);

  let oidc = $state.raw<OidcRedirect | null>(null);

  onMount(async () => {
    if (session.current) return;
    if (route.path.startsWith('/signed-in')) {
      const { path, query } = route;
      // Removes the authorization code from the browser history.
      history.replaceState(null, '', '/');
      navigate('/');
      await mutation.run(() => session.completeOidc(path, query));
      if (session.current) return;
    }
    // OIDC is optional; password sign-in remains available.
    oidc = await get<OidcRedirect>('/v1/session/oidc').catch(() => null);
  });

  // A member's name ends with the tenant, which may have a provider of its own.
  const tenant = $derived(/@([a-z0-9-]+)$/.exec(user.trim())?.[1]);
  let tenantOidc = $state.raw<{ tenant: string; redirect: OidcRedirect } | null>(null);

  $effect(() => {
    const wanted = tenant;
    if (!wanted) return;
    const timer = setTimeout(async () => {
      const redirect = await get<OidcRedirect>(`/v1/session/oidc?tenant=${wanted}`).catch(() => null);
      if (redirect) tenantOidc = { tenant: wanted, redirect };
    }, TYPING_PAUSE_MS);
    return () => clearTimeout(timer);
  });

  const provider = $derived(tenant ? (tenantOidc?.tenant === tenant ? tenantOidc.redirect : null) : oidc);
  let isEnrolled = $state(false);

  async function submit(event: SubmitEvent) {
    event.preventDefault();
    await mutation.run(() => session.signIn(user.trim(), password, code));
    const error = mutation.problem?.code;
    if (error === 'session.code_required') mutation.problem = null;
    needsCode = error === 'session.code_required' || error === 'session.code_invalid';
    code = '';
  }
</script>

<main>
  <div class="card">
    <p class="brand"><Logo /> Dujiang</p>
    {#if session.current?.must_change_password}
      <h1>{t().password.title}</h1>
      <p class="muted">{t().password.required(session.user)}</p>
      <PasswordForm current={password} />
    {:else if session.current}
      <h1>{t().totp.title}</h1>
      <p class="muted">{t().totp.required(session.user)}</p>
      <TotpForm ondone={() => (isEnrolled = true)} />
      <div>
        {#if isEnrolled}
          <button type="button" class="primary" onclick={() => void session.refresh()}>{t().totp.proceed}</button>
        {:else}
          <button type="button" onclick={() => void session.signOut()}>{t().account.signOut}</button>
        {/if}
      </div>
    {:else}
      <h1>{t().signIn.title}</h1>
      <form onsubmit={submit}>
        <label>
          {t().signIn.user}
          <!-- svelte-ignore a11y_autofocus: the page has only this form -->
          <input name="user" autocomplete="username" autocapitalize="none" spellcheck="false" required autofocus bind:value={user} />
        </label>
        <label>
          {t().signIn.password}
          <input type="password" name="password" autocomplete="current-password" required bind:value={password} />
        </label>
        {#if needsCode}
          <label>
            {t().signIn.code}
            <!-- svelte-ignore a11y_autofocus: the only remaining field -->
            <input name="code" autocomplete="one-time-code" autocapitalize="none" spellcheck="false" required autofocus bind:value={code} />
          </label>
        {/if}
        <ErrorMessage problem={mutation.problem} />
        <div><button class="primary" disabled={mutation.busy}>{t().signIn.title}</button></div>
      </form>
      {#if provider}
        {const redirect = $derived(provider)}
        <div><button type="button" onclick={() => session.startOidc(redirect, tenant)}>{t().signIn.oidc(provider.provider)}</button></div>
      {/if}
    {/if}
  </div>
  <div class="preferences"><Preferences /></div>
</main>

<style>
  main {
    display: grid;
    place-content: center;
    min-height: 100dvh;
    padding: var(--s4);
  }

  .card {
    display: grid;
    gap: var(--s4);
    width: min(360px, calc(100vw - 2 * var(--s4)));
    padding: var(--s5);
    border: 1px solid var(--border);
    border-top: 3px solid var(--accent);
    background: var(--surface);
  }

  .brand {
    display: flex;
    gap: var(--s2);
    align-items: center;
    font-size: var(--large);
    font-weight: 650;
  }

  form {
    display: grid;
    gap: var(--s3);
  }

  input {
    margin-top: var(--s1);
  }

  .preferences {
    display: flex;
    justify-content: end;
    padding: var(--s2) 0;
    color: var(--muted);
  }
</style>
