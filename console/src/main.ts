/** Entry point: mounts the application and loads the global styles. */
import { mount } from 'svelte';
import App from './App.svelte';
import './style/tokens.css';
import './style/base.css';

mount(App, { target: document.body });
