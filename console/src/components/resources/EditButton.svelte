<!-- Opens the form of a resource. Without the resource, saving creates it from the template. -->
<script lang="ts">
  import type { ComponentProps } from 'svelte';
  import { discovery } from '../../api/discovery.svelte';
  import { isPermitted } from '../../api/permissions.svelte';
  import ActionButton from '../ui/ActionButton.svelte';
  import EditDialog from './EditDialog.svelte';

  interface Props extends Pick<ComponentProps<typeof EditDialog>, 'resource' | 'template' | 'only' | 'onsaved'> {
    label: string;
    plural: string;
  }

  let { label, plural, ...form }: Props = $props();

  const kind = $derived(discovery.find(plural));
  const metadata = $derived((form.resource ?? form.template)?.metadata);
</script>

<ActionButton {label} permission={isPermitted('resources.write', metadata?.scope ?? '', plural)}>
  {#snippet dialog(onclose)}
    {#if kind}<EditDialog title="{label} {metadata?.name}" {kind} {...form} {onclose} />{/if}
  {/snippet}
</ActionButton>
