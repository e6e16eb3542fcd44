// The masters: who leads, who lags, and how many may fail.

import { toCurl } from '../api.js';
import { apiButton, commandLine, placeholder, tableHead } from '../controls.js';
import { datacenterTable } from '../datacenters.js';
import { plural } from '../format.js';
import { html } from '../html.js';
import { may } from '../session.js';
import { icon } from '../status.js';

export const clusterView = {
  title: () => 'Cluster',
  requests: () => ['/v1/members', '/v1/datacenters'],
  render({ cluster }) {
    const { members, term } = cluster, voters = members.filter((it) => it.isVoter), up = voters.filter((it) => it.isReachable);
    if (!members.length) return html`<header class="page"><h1>Cluster</h1></header>${placeholder({})}`;
    const spare = up.length - (Math.floor(voters.length / 2) + 1);
    return html`<header class="page"><h1>Cluster</h1>${apiButton}</header>
      <p class="lede">${spare > 0 ? `${plural(spare, 'master')} can fail and the cluster still accepts changes.` : 'If a master fails, no changes are possible until it returns.'} Apps keep running either way.</p>
      <table>${tableHead('Master', 'Role', 'State', ['Behind the leader', 'wide'], ['Address for masters and agents', 'wide'], ['Id', 'wide'])}
        <tbody>${members.map((it) => html`<tr key="${it.id}"><th scope="row"><span class="cover">${icon(it.isReachable ? 'healthy' : 'unreachable')}${it.http}</span></th>
          <td>${it.isLeader ? html`<b>Leader</b>` : it.isVoter ? 'Follower' : 'Does not vote yet'}</td><td>${it.isReachable ? 'reachable' : 'unreachable'}</td><td class="wide">${it.entriesBehind === null || it.isLeader ? '–' : plural(it.entriesBehind, 'entry', 'entries')}</td>
          <td class="wide mono">${it.cluster}</td><td class="wide mono soft">${it.id}</td></tr>`)}</tbody></table>
      <p class="lede"><span>Term ${term}.</span></p>
      ${datacenterTable(cluster.datacenters)}
      <section class="more"><h2>Maintenance</h2>
        ${members.length > 1 && may('admin') && html`<p class="soft">Hand leadership over before you stop the leader. It takes about half a second.</p>${commandLine(toCurl('DELETE', '/v2/leader'))}
        <p class="soft">Replace a master that will not return:</p>${commandLine(`platformd members replace ${(members.find((it) => !it.isReachable) ?? members.find((it) => !it.isLeader)).cluster} NEW-HOST:5050`)}`}
        <p class="soft">Scrape metrics with Prometheus:</p>${commandLine(toCurl('GET', '/metrics'))}</section>`;
  },
};
