<!-- Adds, edits or removes one configuration document. -->
<script lang="ts">
  import { untrack } from 'svelte';
  import type { Config } from '../../api/generated';
  import { putResource } from '../../api/resources';
  import { t } from '../../i18n/index.svelte';
  import { toDraft } from '../../model/resource';
  import { resultPath } from '../../model/routes';
  import { navigate } from '../../router.svelte';
  import FormDialog from '../ui/FormDialog.svelte';

  interface Props {
    config: Config | undefined;
    /** The name and scope with which a missing configuration is created. */
    metadata: { name: string; scope: string };
    /** `GROUP/DATA_ID`; absent for a new document. */
    key?: string;
    removes?: boolean;
    onsaved: () => Promise<void>;
    onclose: () => void;
  }

  let { config, metadata, key, removes = false, onsaved, onclose }: Props = $props();

  // The page polls. Saving must fail if another user has changed the configuration since the dialog opened.
  const original = untrack(() => config);
  const stored = original?.spec.documents ?? {};

  let group = $state('DEFAULT_GROUP');
  let dataId = $state('');
  let content = $state(untrack(() => stored[key ?? ''] ?? ''));

  const text = $derived(t().config);
  const target = $derived(key ?? `${group}/${dataId}`);
  const isTaken = $derived(!key && target in stored);
  const action = $derived(removes ? text.removeDocument : text.saveDocument);

  async function onsubmit() {
    const documents = { ...stored, [target]: content };
    if (removes) delete documents[target];

    const draft = { ...(original ? toDraft(original) : { metadata }), spec: { values: original?.spec.values ?? {}, documents } };
    const saved = await putResource('configs', draft, original);
    if (saved.kind === 'Operation') navigate(resultPath('configs', saved));
    else await onsaved();
  }
</script>

<FormDialog title={key ?? text.addDocument} submitLabel={action} blocked={isTaken && text.documentExists} effects={removes ? [text.removalEffect] : []} {onsubmit} {onclose}>
  {#if !key}
    <label>{text.group} <input required autocapitalize="none" bind:value={group} /></label>
    <label>{text.dataId} <input required autocapitalize="none" placeholder="orders.yaml" bind:value={dataId} /></label>
  {/if}
  {#if !removes}
    <label>{text.content} <textarea rows="16" spellcheck="false" translate="no" bind:value={content}></textarea></label>
    <p class="muted">{text.referenceNote}</p>
  {/if}
</FormDialog>
