<!-- Issues an access token for a client of an application. -->
<script lang="ts">
  import type { AppToken, AppTokenRequest } from '../../api/generated';
  import { apiPath, send } from '../../api/http';
  import { t } from '../../i18n/index.svelte';
  import CopyField from '../ui/CopyField.svelte';
  import FormDialog from '../ui/FormDialog.svelte';

  let { name, onclose }: { name: string; onclose: () => void } = $props();

  const text = $derived(t().appToken);
  let subject = $state('');
  let scopes = $state('');
  let claims = $state('');
  let token = $state('');

  async function onsubmit() {
    const pairs = [...claims.matchAll(/([^\s=]+)=(\S*)/g)].map(([, claim, value]) => [claim, value]);
    const body: AppTokenRequest = { subject, scopes: scopes.match(/\S+/g) ?? [], claims: Object.fromEntries(pairs), ttl_s: 3_600 };
    token = (await send<AppToken>('POST', apiPath('applications', name, 'tokens'), body)).access_token;
  }
</script>

<FormDialog title={text.title} hasResult={!!token} {onsubmit} {onclose}>
  <label>{text.subject} <input required bind:value={subject} /></label>
  <label>{text.scopes} <input bind:value={scopes} /></label>
  <label>{text.claims} <input pattern="\s*([^\s=]+=\S*(\s+|$))*" bind:value={claims} /></label>
  <p class="muted">{text.note}</p>
  {#snippet result()}<CopyField label={text.result} value={token} />{/snippet}
</FormDialog>
