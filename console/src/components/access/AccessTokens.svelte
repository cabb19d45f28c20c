<!-- Lists, creates and revokes the access tokens of a user or service account. -->
<script lang="ts">
  import { onMount } from 'svelte';
  import type { AccessToken, AccessTokenList, AccessTokenResponse } from '../../api/generated';
  import { get, send } from '../../api/http';
  import { Mutation } from '../../api/request.svelte';
  import { session } from '../../api/session.svelte';
  import { serverText, t } from '../../i18n/index.svelte';
  import { formatTime } from '../../model/format';
  import ConfirmButton from '../ui/ConfirmButton.svelte';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import NumberInput from '../ui/NumberInput.svelte';
  import Prose from '../ui/Prose.svelte';
  import Secret from '../ui/Secret.svelte';

  let { user }: { user: string } = $props();

  const DAY_S = 24 * 60 * 60;
  const DAYS_MAX = { service: 366, user: 30 };

  const mutation = new Mutation();
  const path = $derived(`/v1/users/${encodeURIComponent(user)}/tokens`);
  const daysMax = $derived(user === session.user ? DAYS_MAX.user : DAYS_MAX.service);
  let tokens = $state.raw<AccessToken[]>();
  let form = $state({ label: '', days: 30 });
  let created = $state.raw<AccessTokenResponse>();

  const load = async () => {
    tokens = (await get<AccessTokenList>(path)).items;
  };

  onMount(() => void mutation.run(load));

  const revoke = (id: string) => send('DELETE', `${path}/${id}`).then(load);

  async function create(event: SubmitEvent) {
    event.preventDefault();
    await mutation.run(async () => {
      const body = { label: form.label, ttl_s: form.days * DAY_S };
      created = await send<AccessTokenResponse>('POST', path, body);
      await load();
    });
  }
</script>

<h3>{t().tokens.title}</h3>
<p class="muted">{t().tokens.description}</p>
{#if created}
  <Secret title={t().tokens.created} texts={[created.secret]} note={t().tokens.note} />
  {#if created.pending_approval}<p><a href="/operations">{t().approval.required}</a></p>{/if}
{/if}
<ul class="item-list more">
  {#each tokens ?? [] as token (token.id)}
    <li>
      <div>
        <strong>{token.label || token.id}</strong>
        <p class="small muted">
          {token.used_at > token.created_at ? t().tokens.used(formatTime(token.used_at)) : t().tokens.unused} ·
          {t().tokens.expires(formatTime(token.expires_at))}
        </p>
        {#if token.refusal}<p class="small"><Prose text={serverText(token.refusal)} /></p>{/if}
      </div>
      <ConfirmButton label={t().tokens.revoke} subject={token.label || token.id} effects={[t().tokens.revokeEffect]} permission onconfirm={() => revoke(token.id)} />
    </li>
  {:else}
    {#if !mutation.problem}<li class="muted">{tokens ? t().empty : t().loading}</li>{/if}
  {/each}
</ul>
<form onsubmit={create}>
  <label>{t().tokens.label} <input name="label" maxlength="100" required bind:value={form.label} /></label>
  <label>{t().tokens.days} <NumberInput name="days" min={1} max={daysMax} required bind:value={form.days} /></label>
  <ErrorMessage problem={mutation.problem} />
  <div><button disabled={mutation.busy}>{t().tokens.create}</button></div>
</form>
