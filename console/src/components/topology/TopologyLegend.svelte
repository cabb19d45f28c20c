<!-- The legend of the topology diagram. -->
<script lang="ts">
  import { t } from '../../i18n/index.svelte';
</script>

<ul class="small muted more">
  <li>
    <svg width="28" height="14"><path class="track" d="M0 7h28" /><path class="dashes" d="M0 7h28" /></svg>{t().legend.requests}
  </li>
  <li><svg width="28" height="14"><rect class="primary" x="2" y="1" width="24" height="12" rx="6" /></svg>{t().legend.primary}</li>
  <li>
    <svg width="34" height="14"><path d="M0 7h22" /><circle cx="27" cy="7" r="5" /></svg>{t().legend.synchronous}
  </li>
  <li>
    <svg width="34" height="14"><path class="dashed" d="M0 7h22" /><circle class="dashed" cx="27" cy="7" r="5" /></svg>
    {t().legend.asynchronous}
  </li>
  <li><svg width="28" height="14"><path class="move" d="M0 7h28" /></svg>{t().legend.move}</li>
</ul>

<style>
  ul {
    display: flex;
    flex-wrap: wrap;
    gap: var(--s1) var(--s5);
  }

  li {
    display: flex;
    gap: 6px;
    align-items: center;
  }

  svg {
    flex: none;
  }

  .primary {
    fill: var(--accent);
  }

  path,
  circle {
    fill: none;
    stroke: var(--accent);
    stroke-width: 2;
  }

  .dashed {
    stroke-dasharray: 4 3;
  }

  .track {
    stroke: var(--accent-soft);
    stroke-width: 6;
  }

  .dashes {
    stroke-dasharray: 4 8;
  }

  .move {
    stroke: var(--warning);
    stroke-dasharray: 10 6;
    stroke-width: 5;
  }
</style>
