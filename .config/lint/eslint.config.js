/** The rules for new JavaScript, TypeScript and Svelte files. svelte-check already checks the console's types. */
import js from '@eslint/js';
import svelte from 'eslint-plugin-svelte';
import globals from 'globals';
import typescript from 'typescript-eslint';

export default [
  js.configs.recommended,
  ...typescript.configs.recommended,
  ...svelte.configs.recommended,
  // A browser test runs in Node.js, and has functions that run in the page.
  { languageOptions: { globals: { ...globals.browser, ...globals.node } } },
  { files: ['**/*.svelte', '**/*.svelte.ts'], languageOptions: { parserOptions: { parser: typescript.parser } } },
];
