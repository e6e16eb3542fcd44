// Search everything: "/" or Ctrl+K.

import { showDialog } from './dialog.js';
import { html } from './html.js';
import { goTo, linkTo, linkToAgent, linkToApp, linkToGroup } from './router.js';
import { may } from './session.js';
import { agentState, APP_STATES, icon } from './status.js';

const LISTED = 9;
const dialog = document.getElementById('dialog');

const entriesOf = (cluster, sections) => [
  ...[...cluster.apps.values()].map((app) => ({ name: app.project ? `${app.project}/${app.name}` : app.id, note: APP_STATES[app.state].label, shape: APP_STATES[app.state].shape, link: linkToApp(app.id) })),
  ...[...new Set([...cluster.apps.values()].map((app) => app.project))].filter(Boolean).map((name) => ({ name, note: 'Project', shape: 'folder', link: linkToGroup(name) })),
  ...[...cluster.agents.values()].map((agent) => ({ name: agent.name, note: `Agent, ${agentState(agent).label.toLowerCase()}`, shape: agentState(agent).shape, link: linkToAgent(agent.id) })),
  ...sections.map(([page, name]) => ({ name, note: 'Page', shape: page, link: linkTo(page) })),
  { name: 'API', note: 'Reference', shape: 'events', link: linkTo('api') },
  { name: 'Documentation', note: 'All pages', shape: 'events', link: 'docs/' },
  ...(may('deployer') ? [{ name: 'New app', note: 'Action', shape: 'add', link: linkTo('apps', 'new', { tab: 'edit' }) }] : []),
];

/** Lower is better; -1 is no match. Whole words first, then letters in order. */
function rank(text, query) {
  const at = text.toLowerCase().indexOf(query);
  if (at >= 0) return at && /\w/.test(text[at - 1]) ? 20 + at : at / 10;
  let from = -1;
  for (const letter of query) if ((from = text.toLowerCase().indexOf(letter, from + 1)) < 0) return -1;
  return 100 + from;
}

export function openPalette(cluster, sections) {
  const entries = entriesOf(cluster, sections);
  let query = '', selected = 0, found = [];
  const show = () => {
    found = entries.map((entry) => ({ ...entry, rank: rank(entry.name, query.toLowerCase().trim()) }))
      .filter((entry) => entry.rank >= 0).sort((a, b) => a.rank - b.rank).slice(0, LISTED);
    if (query.trim()) found.push({ name: `“${query.trim()}” in the documentation`, note: 'Search', shape: 'search', link: `docs/?q=${encodeURIComponent(query.trim())}` });
    showDialog(html`<div class="palette">
      <input type="search" aria-labelledby="dialog-title" placeholder="Search apps, agents and pages" autofocus autocomplete="off" spellcheck="false" role="combobox" aria-expanded="true" aria-controls="found" aria-activedescendant="found-${selected}">
      <h2 id="dialog-title" class="hidden">Search</h2>
      <ul id="found" role="listbox">${found.map((entry, at) => html`<li id="found-${at}" role="option" aria-selected="${at === selected ? 'true' : 'false'}">
        <a href="${entry.link}" tabindex="-1">${icon(entry.shape)}<span>${entry.name}</span><small>${entry.note}</small></a></li>`)}</ul></div>`, 'top');
  };
  dialog.oninput = (event) => { query = event.target.value; selected = 0; show(); };
  dialog.onkeydown = (event) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step) { event.preventDefault(); selected = (selected + step + found.length) % (found.length || 1); show(); }
    if (event.key === 'Enter' && found[selected]) { event.preventDefault(); dialog.close(); goTo(found[selected].link); }
  };
  dialog.onclick = (event) => { if (event.target.closest('a')) dialog.close(); };
  show();
  dialog.querySelector('input').value = '';
}
