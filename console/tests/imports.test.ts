/** Checks the import graph of the sources. */
import { expect, test } from 'vitest';

const sources = import.meta.glob<string>('/src/**/*.{ts,svelte}', { eager: true, query: '?raw', import: 'default' });

/** Excludes a recursive component's import of itself. */
function importsOf(file: string): string[] {
  return [...sources[file]!.matchAll(/(?:from |import\(|new URL\()'(\.[^']*)'/g)]
    .map(([, specifier]) => new URL(specifier!, `file://${file}`).pathname)
    .flatMap((path) => [path, `${path}.ts`, `${path}/index.ts`])
    .filter((path) => path in sources && path !== file);
}

test('has no import cycles or unused files', () => {
  const visited = new Set<string>();
  const visit = (file: string, ancestors: string[]) => {
    expect(ancestors).not.toContain(file);
    if (!visited.has(file)) for (const next of importsOf(file)) visit(next, [...ancestors, file]);
    visited.add(file);
  };
  visit('/src/main.ts', []);
  expect(Object.keys(sources).filter((file) => !visited.has(file) && !file.endsWith('.d.ts'))).toEqual([]);
});
