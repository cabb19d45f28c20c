/** The color theme: the system preference, unless the user overrides it. */

export type Theme = 'light' | 'dark';

const KEY = 'dujiang.theme';
const system = matchMedia('(prefers-color-scheme: dark)');
const systemTheme = (): Theme => (system.matches ? 'dark' : 'light');
const stored = () => localStorage.getItem(KEY) as Theme | null;

let current = $state<Theme>(stored() ?? systemTheme());
system.addEventListener('change', () => (current = stored() ?? systemTheme()));

export const theme = {
  get current() {
    return current;
  },
  /** Selecting the system's theme removes the override. */
  set current(next: Theme) {
    if (next === systemTheme()) localStorage.removeItem(KEY);
    else localStorage.setItem(KEY, next);
    current = next;
  },
};
