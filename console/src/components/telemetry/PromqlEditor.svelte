<!-- A PromQL editor with highlighting, completion and linting, based on CodeMirror. Import it lazily. -->
<script lang="ts">
  import { autocompletion } from '@codemirror/autocomplete';
  import { history, historyKeymap, standardKeymap } from '@codemirror/commands';
  import { HighlightStyle, syntaxHighlighting } from '@codemirror/language';
  import { EditorView, keymap } from '@codemirror/view';
  import { tags } from '@lezer/highlight';
  import { PromQLExtension } from '@prometheus-io/codemirror-promql';
  import { onMount } from 'svelte';
  import { t } from '../../i18n/index.svelte';

  let { value = $bindable(), onrun }: { value: string; onrun: () => void } = $props();

  const colors = HighlightStyle.define([
    { tag: [tags.function(tags.variableName), tags.keyword], color: 'var(--series-1)' },
    { tag: tags.labelName, color: 'var(--series-2)' },
    { tag: tags.string, color: 'var(--series-3)' },
    { tag: tags.number, color: 'var(--series-5)' },
  ]);
  const appearance = EditorView.theme({
    '&': { border: '1px solid var(--border-strong)', borderRadius: 'var(--radius)', background: 'var(--surface)' },
    '&.cm-focused': { outline: '2px solid var(--accent)' },
    '.cm-content': { font: 'var(--small) / 21px var(--mono)', caretColor: 'var(--foreground)' },
    '.cm-tooltip': { background: 'var(--surface)' },
  });

  let host: HTMLElement;
  let view: EditorView;

  function run() {
    onrun();
    return true;
  }

  onMount(() => {
    // In a shadow root CodeMirror uses constructed style sheets. Elsewhere it injects a style element, which the CSP blocks.
    const root = host.attachShadow({ mode: 'open' });
    const extensions = [
      new PromQLExtension().setComplete({ remote: { url: location.origin, httpMethod: 'GET' } }).asExtension(),
      autocompletion({ icons: false }),
      history(),
      keymap.of([{ key: 'Enter', run }, ...standardKeymap, ...historyKeymap]),
      syntaxHighlighting(colors),
      appearance,
      EditorView.lineWrapping,
      EditorView.contentAttributes.of(() => ({ 'aria-label': t().explore.query })),
      EditorView.updateListener.of((update) => update.docChanged && (value = update.state.doc.toString())),
    ];
    view = new EditorView({ root, parent: root, doc: value, extensions });
    return () => view.destroy();
  });

  $effect(() => {
    if (value !== view.state.doc.toString()) view.dispatch({ changes: { from: 0, to: view.state.doc.length, insert: value } });
  });
</script>

<div bind:this={host}></div>

<style>
  div {
    flex: 1;
    min-width: 0;
  }
</style>
