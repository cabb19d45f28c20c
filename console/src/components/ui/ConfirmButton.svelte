<!-- The button of an action that cannot be undone. Its confirmation names the object and the effects. -->
<script lang="ts">
  import type { ComponentProps } from 'svelte';
  import ActionButton from './ActionButton.svelte';
  import FormDialog from './FormDialog.svelte';

  interface Props extends Pick<ComponentProps<typeof ActionButton>, 'label' | 'permission' | 'blocked'> {
    /** The object of the action. */
    subject: string;
    effects: string[];
    cancelLabel?: string | undefined;
    onconfirm: () => Promise<unknown>;
  }

  let { subject, effects, cancelLabel, onconfirm, ...button }: Props = $props();
</script>

<ActionButton {...button}>
  {#snippet dialog(onclose)}
    <FormDialog title={button.label} {subject} {effects} {cancelLabel} onsubmit={onconfirm} {onclose} />
  {/snippet}
</ActionButton>
