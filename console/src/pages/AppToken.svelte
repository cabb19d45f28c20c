<!-- Issues an access token for a client of an application. -->
<script lang="ts">
  import { call } from '../api/http';
  import { Asking } from '../asking.svelte';
  import Dialog from '../parts/Dialog.svelte';
  import Refused from '../parts/Refused.svelte';
  import { t } from '../text/text.svelte';

  let { name, onclose }: { name: string; onclose: () => void } = $props();

  const TTL_S = 3_600;

  const request = new Asking();
  const text = $derived(t().applications.token);
  let subject = $state('');
  let scopes = $state('');
  let claims = $state('');
  let token = $state('');

  async function submit(event: SubmitEvent) {
    event.preventDefault();
    const pairs = [...claims.matchAll(/([^\s=]+)=(\S*)/g)].map(([, claim, value]) => [claim, value]);
    const body = { subject, scopes: scopes.match(/\S+/g) ?? [], claims: Object.fromEntries(pairs), ttl_s: TTL_S };
    const path = `/v1/applications/${encodeURIComponent(name)}/tokens`;
    await request.run(async () => {
      token = (await call<{ access_token: string }>('POST', path, body)).access_token;
    });
  }
</script>

<Dialog title={text.title(name)} {onclose}>
  <form onsubmit={submit}>
    <label>{text.subject}<input name="subject" required bind:value={subject} /></label>
    <label>{text.scopes}<input name="scopes" bind:value={scopes} /></label>
    <label>{text.claims}<input name="claims" pattern="\s*([^\s=]+=\S*(\s+|$))*" bind:value={claims} /></label>
    {#if token}
      <label>{text.result}<input name="token" readonly value={token} onfocus={(event) => event.currentTarget.select()} /></label>
    {/if}
    <p class="muted">{text.note}</p>
    <Refused problem={request.problem} />
    <div class="actions">
      <button type="button" onclick={onclose}>{t().close}</button>
      <button class="main" disabled={request.busy}>{text.issue}</button>
    </div>
  </form>
</Dialog>
