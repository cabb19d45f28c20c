<!-- Configuration tab of an application: its configuration with history, its secrets and its environment variables. -->
<script lang="ts">
  import type { Config, Secret } from '../api/generated';
  import { apiPath, getOptional } from '../api/http';
  import { live } from '../api/live.svelte';
  import { Query } from '../api/request.svelte';
  import EditButton from '../components/resources/EditButton.svelte';
  import ConfigDocuments from '../components/services/ConfigDocuments.svelte';
  import ConfigHistory from '../components/services/ConfigHistory.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import Section from '../components/ui/Section.svelte';
  import Table from '../components/ui/Table.svelte';
  import { t } from '../i18n/index.svelte';
  import { SHARED_CONFIG } from '../model/application';
  import { MASK, isEditable } from '../model/forms';
  import { siblingId } from '../model/scope';

  let { name }: { name: string } = $props();

  const POLL_MS = 5_000;

  const fetchSettings = () =>
    Promise.all([
      getOptional<Config>(apiPath('configs', name)),
      getOptional<Secret>(apiPath('secrets', name)),
      getOptional<Config>(apiPath('configs', siblingId(name, SHARED_CONFIG))),
      getOptional<Secret>(apiPath('secrets', siblingId(name, SHARED_CONFIG))),
    ]);
  const settings = new Query<Awaited<ReturnType<typeof fetchSettings>>>();
  const onsaved = () => settings.load(fetchSettings);

  const application = $derived(live.applications[name]);
  const { fields, config: text } = $derived(t());

  $effect(() => settings.poll(POLL_MS, fetchSettings));
</script>

{#snippet entries(label: string, note: string, values: Record<string, string> = {}, masked = false)}
  <p class="note muted">{note}</p>
  <Table {label} columns={[fields.key, fields.value]} items={Object.entries(values)}>
    {#snippet row([key, value])}
      <td class="key"><code>{key}</code></td>
      <td><code>{masked ? MASK : value}</code></td>
    {/snippet}
  </Table>
{/snippet}

<ErrorMessage problem={settings.problem} />
{#if application && settings.value}
  {const [config, secret, shared, sharedSecret] = $derived(settings.value)}
  {const template = $derived({ metadata: { name: application.metadata.name, scope: application.metadata.scope ?? '' } })}
  {const editsVariables = $derived(isEditable('applications', 'env', application))}
  <Section title={text.title}>
    {#snippet aside()}
      <div class="toolbar"><EditButton label={text.edit} plural="configs" resource={config ?? undefined} only={['values']} {template} {onsaved} /></div>
    {/snippet}
    {@render entries(text.title, text.note, config?.spec.values)}
  </Section>
  {#if !application.spec.sdk}
    {const metadata = $derived({ ...template.metadata, name: SHARED_CONFIG })}
    <ConfigDocuments config={config ?? undefined} metadata={template.metadata} {onsaved} />
    <ConfigDocuments config={shared ?? undefined} {metadata} {onsaved}>
      <EditButton label={text.editSharedSecrets} plural="secrets" resource={sharedSecret ?? undefined} only={['secrets']} template={{ metadata }} {onsaved} />
    </ConfigDocuments>
  {/if}
  <Section title={t().nav.secrets}>
    {#snippet aside()}
      <div class="toolbar"><EditButton label={text.editSecrets} plural="secrets" resource={secret ?? undefined} only={['secrets']} {template} {onsaved} /></div>
    {/snippet}
    {@render entries(t().nav.secrets, text.secretsNote, secret?.spec.secrets, true)}
  </Section>
  <Section title={fields.env}>
    {#snippet aside()}
      {#if editsVariables}<div class="toolbar"><EditButton label={text.editVariables} plural="applications" resource={application} only={['env']} /></div>{/if}
    {/snippet}
    {@render entries(fields.env, editsVariables ? text.variablesNote : text.fixedVariablesNote, application.spec.env)}
  </Section>
  {#if config}<ConfigHistory {config} {onsaved} />{/if}
{:else if !settings.problem}
  <Loading />
{/if}

<style>
  .note {
    margin: calc(-1 * var(--s2)) 0 var(--s3);
  }
  .key {
    width: 30%;
  }
  code {
    overflow-wrap: anywhere;
    white-space: pre-wrap;
  }
</style>
