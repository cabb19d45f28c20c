/** Build and development server configuration. */
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { gzipSync } from 'node:zlib';
import { svelte } from '@sveltejs/vite-plugin-svelte';
import { type Plugin, defineConfig } from 'vite';
import { runbooks } from './runbook-plugin.ts';

/** The running platform to which the development server proxies API requests. */
const backend = process.env['DUJIANG_CONSOLE'] ?? 'http://127.0.1.1:7080';

/** Writes a gzip copy of each asset for the API server to serve. */
const precompress: Plugin = {
  name: 'precompress',
  writeBundle({ dir = '' }, files) {
    for (const file of Object.keys(files).map((name) => join(dir, name))) {
      writeFileSync(`${file}.gz`, gzipSync(readFileSync(file), { level: 9 }));
    }
  },
};

export default defineConfig({
  plugins: [runbooks, precompress, svelte()],
  build: {
    // The oldest browsers with the constructed style sheets that the PromQL editor needs.
    target: ['chrome99', 'edge99', 'firefox101', 'safari16.4'],
    // The Content Security Policy forbids inline assets.
    assetsInlineLimit: 0,
    // The Chinese catalog of the server's messages is one chunk, which is loaded on demand.
    chunkSizeWarningLimit: 1000,
    reportCompressedSize: false,
    modulePreload: { polyfill: false },
  },
  server: {
    // The runbooks are in ../docs.
    fs: { allow: ['..'] },
    proxy: Object.fromEntries(['/v1', '/api'].map((path) => [path, { target: backend, changeOrigin: true }])),
  },
});
