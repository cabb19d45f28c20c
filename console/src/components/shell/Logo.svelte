<!-- The logo: a river that divides into three channels. -->
<svg width="20" height="20" viewBox="0 0 32 32" aria-hidden="true">
  <path d="M16 3v8C16 18 6 17 6 29M16 11v18M16 11c0 7 10 6 10 18" />
</svg>

<style>
  path {
    fill: none;
    stroke: var(--accent);
    stroke-linecap: round;
    stroke-width: 3.2;
  }
</style>
