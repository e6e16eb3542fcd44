// The cluster map: every agent a tile, grouped by rack, filled from the left by what its instances have booked.
//
// A canvas, because 10,000 elements that change every second are too slow. The Agents page holds the same facts as a
// table for screen readers.

import { formatMemory, formatNumber, formatPercent } from './format.js';
import { describeResources } from './resources.js';
import { agentState, isAvailable, nameOfState } from './status.js';

const LABEL = 18, GAP = 8, RACK_LABEL = 24, RACK_GAP = 24, EDGE = 2;

const tileSizeFor = (agents) => {
  if (agents <= 40) return { width: 150, height: 76, label: LABEL, gap: GAP };
  if (agents <= 250) return { width: 62, height: 34, label: 0, gap: 4 };
  return { width: 25, height: 16, label: 0, gap: 3 };
};

/** Tiles with their blocks, in canvas coordinates. */
export function layOut(cluster, canvasWidth, resource) {
  const width = canvasWidth - 2 * EDGE;
  const racks = new Map();
  for (const agent of cluster.agents.values()) {
    const { rack, zone } = agent.attributes, name = rack ? `Rack ${rack}` : zone ? `Zone ${zone}` : '';
    if (!racks.has(name)) racks.set(name, { name, zone: rack && zone ? zone : '', agents: [] });
    racks.get(name).agents.push(agent);
  }
  const byAgent = new Map([...cluster.agents.keys()].map((id) => [id, []]));
  for (const placement of cluster.placements) byAgent.get(placement.agent)?.push(placement);

  const size = tileSizeFor(cluster.agents.size);
  const largest = Math.max(...[...racks.values()].map((rack) => rack.agents.length), 1);
  const fitting = Math.floor((width + size.gap) / (size.width + size.gap));
  const columns = Math.max(1, Math.min(largest, racks.size === 1 ? fitting : Math.round(Math.sqrt(largest * 1.7 * size.height / size.width))));
  const rackWidth = columns * (size.width + size.gap) - size.gap;
  const perRow = Math.max(1, Math.min(racks.size, Math.floor((width + RACK_GAP) / (rackWidth + RACK_GAP))));
  const tileWidth = Math.min(1.8 * size.width, ((width - (perRow - 1) * RACK_GAP) / perRow - (columns - 1) * size.gap) / columns);
  const rows = Math.ceil(largest / columns);
  const rackLabel = racks.size === 1 && racks.has('') ? 0 : RACK_LABEL;
  const rackHeight = rackLabel + rows * (size.height + size.label + size.gap);

  const tiles = [], labels = [];
  [...racks.values()].sort((a, b) => a.name.localeCompare(b.name, 'en', { numeric: true })).forEach((rack, at) => {
    const left = EDGE + (at % perRow) * (columns * (tileWidth + size.gap) - size.gap + RACK_GAP);
    const top = Math.floor(at / perRow) * (rackHeight + RACK_GAP / 2);
    labels.push({ x: left, y: top + 12, name: rack.name, zone: rack.zone });
    rack.agents.forEach((agent, n) => {
      const tile = { agent, x: left + (n % columns) * (tileWidth + size.gap), width: tileWidth, height: size.height,
        y: top + rackLabel + Math.floor(n / columns) * (size.height + size.label + size.gap) + size.label };
      tile.blocks = fill(tile, byAgent.get(agent.id), cluster.apps, resource);
      tiles.push(tile);
    });
  });
  return { tiles, labels, hasTileLabels: size.label > 0, height: Math.ceil(racks.size / perRow) * (rackHeight + RACK_GAP / 2) - size.gap };
}

/** Columns of blocks from the left. The area of a block is its share of the agent. */
function fill(tile, placements, apps, resource) {
  // An agent can have more booked than it has, when it shrank.
  const capacity = Math.max(tile.agent.totals[resource], tile.agent.used[resource]);
  // Tasks of jobs and frameworks share what the apps have not booked.
  const others = placements.filter((it) => !apps.has(it.app)).length;
  const rest = Math.max(0, placements.reduce((left, it) => left - (apps.get(it.app)?.[resource] ?? 0), tile.agent.used[resource])) / (others || 1);
  const items = placements.map((placement) => ({ ...placement, share: (apps.get(placement.app)?.[resource] ?? rest) / capacity }))
    .sort((a, b) => b.share - a.share || (a.app < b.app ? -1 : a.app > b.app ? 1 : 0));
  const total = items.reduce((sum, item) => sum + item.share, 0);
  const columns = Math.max(1, Math.round(total * tile.width / Math.sqrt(total * tile.width * tile.height / (items.length || 1))));
  const blocks = [];
  let x = tile.x, at = 0, left = total;
  for (let column = 0; column < columns && at < items.length; column += 1) {
    const target = left / (columns - column), first = at;
    let sum = 0;
    while (at < items.length && (at === first || column === columns - 1 || sum + items[at].share / 2 <= target)) sum += items[at++].share;
    let y = tile.y;
    for (const item of items.slice(first, at)) {
      const height = tile.height * item.share / sum;
      blocks.push({ app: item.app, state: item.state, x, y, width: sum * tile.width, height });
      y += height;
    }
    x += sum * tile.width;
    left -= sum;
  }
  return blocks;
}

const colours = () => {
  const style = getComputedStyle(document.documentElement);
  const read = (name) => style.getPropertyValue(`--${name}`).trim();
  return { text: read('text'), soft: read('soft'), tile: read('tile'), page: read('page'), line: read('line-strong'), focus: read('focus'),
    fills: Object.fromEntries(['healthy', 'not_listening', 'starting', 'unhealthy', 'unreachable', 'stopping'].map((state) => [state, read(`block-${state}`)])),
    marks: Object.fromEntries(['starting', 'unhealthy', 'unreachable', 'stopping'].map((state) => [state, read(state)])) };
};

export function draw(canvas, map, { hovered, app }) {
  const ratio = devicePixelRatio || 1, width = canvas.clientWidth, colour = colours();
  canvas.width = width * ratio;
  canvas.height = map.height * ratio;
  canvas.style.height = `${map.height}px`;
  const pen = canvas.getContext('2d');
  pen.scale(ratio, ratio);
  const family = getComputedStyle(document.body).fontFamily;

  pen.font = `600 12px ${family}`;
  for (const { x, y, name, zone } of map.labels) {
    pen.fillStyle = colour.text;
    pen.fillText(name, x, y);
    const after = x + pen.measureText(name).width + 8;
    pen.fillStyle = colour.soft;
    if (map.hasTileLabels) pen.fillText(zone, after, y);
  }

  pen.fillStyle = colour.tile;
  for (const tile of map.tiles) box(pen, tile, 4);

  const highlighted = app ?? hovered?.block?.app;
  for (const tile of map.tiles) {
    for (const block of tile.blocks) {
      pen.globalAlpha = highlighted && block.app !== highlighted ? 0.28 : 1;
      // In small tiles a pale problem would be overlooked.
      pen.fillStyle = map.hasTileLabels ? colour.fills[block.state] : colour.marks[block.state] ?? colour.fills[block.state];
      const inner = inset(block);
      box(pen, inner, map.hasTileLabels ? Math.min(3, inner.height / 4) : 0, block.state === 'stopping' && colour.marks.stopping);
      if (!['healthy', 'not_listening', 'stopping'].includes(block.state) && inner.width > 8 && inner.height > 8) mark(pen, block.state, inner, colour.marks[block.state]);
    }
  }
  pen.globalAlpha = 1;

  pen.font = `12px ${family}`;
  for (const tile of map.tiles) {
    const state = agentState(tile.agent), isLost = !isAvailable(tile.agent);
    const isSick = !map.hasTileLabels && tile.blocks.some((block) => block.state === 'unhealthy');
    if (isLost || isSick || tile === hovered?.tile) {
      pen.strokeStyle = tile === hovered?.tile ? colour.focus : isLost ? colour.marks.unreachable : colour.marks.unhealthy;
      pen.lineWidth = 1.25;
      pen.setLineDash(isLost ? [3, 3] : []);
      pen.beginPath();
      pen.roundRect(tile.x - 1.5, tile.y - 1.5, tile.width + 3, tile.height + 3, 5);
      pen.stroke();
      pen.setLineDash([]);
    }
    if (!map.hasTileLabels) continue;
    pen.fillStyle = colour.text;
    pen.fillText(tile.agent.name, tile.x, tile.y - 6);
    const note = state.rank === 4 ? formatPercent(tile.agent.used.cpus / tile.agent.totals.cpus) : state.label.toLowerCase();
    pen.fillStyle = state.rank === 4 ? colour.soft : colour.text;
    pen.textAlign = 'right';
    pen.fillText(note, tile.x + tile.width, tile.y - 6);
    pen.textAlign = 'left';
  }
}

const inset = ({ x, y, width, height }) => {
  const gap = Math.min(1, Math.min(width, height) / 12);
  return { x: x + gap, y: y + gap, width: Math.max(1, width - 2 * gap), height: Math.max(1, height - 2 * gap) };
};

function box(pen, { x, y, width, height }, radius, outline) {
  if (radius < 1.5) return pen.fillRect(x, y, width, height);
  pen.beginPath();
  pen.roundRect(x, y, width, height, radius);
  pen.fill();
  if (!outline) return undefined;
  pen.strokeStyle = outline;
  pen.lineWidth = 1;
  return pen.stroke();
}

/** The state's shape, for those who do not see its colour. */
function mark(pen, state, { x, y, width, height }, colour) {
  const [cx, cy, r] = [x + width / 2, y + height / 2, Math.min(4, Math.min(width, height) / 3)];
  pen.strokeStyle = pen.fillStyle = colour;
  pen.lineWidth = 1.5;
  pen.beginPath();
  if (state === 'unhealthy') { pen.moveTo(cx - r, cy - r); pen.lineTo(cx + r, cy + r); pen.moveTo(cx + r, cy - r); pen.lineTo(cx - r, cy + r); }
  if (state === 'unreachable') { pen.moveTo(cx - r, cy + r); pen.lineTo(cx + r, cy - r); }
  if (state === 'starting') pen.arc(cx, cy, r, -Math.PI / 2, Math.PI / 2);
  if (state === 'starting') pen.fill(); else pen.stroke();
}

export function findAt(map, x, y) {
  const isIn = (it) => x >= it.x && x < it.x + it.width && y >= it.y && y < it.y + it.height;
  const tile = map.tiles.find((it) => isIn(it) || isIn({ ...it, y: it.y - (map.hasTileLabels ? LABEL : 0), height: LABEL }));
  return tile && { tile, block: tile.blocks.find(isIn) };
}

/** Two short lines for the pointer. */
export function describe({ tile, block }, cluster) {
  const { name, used, totals } = tile.agent, app = block && cluster.apps.get(block.app);
  if (block && !app) return { title: block.app, state: nameOfState(block.state), detail: `a task of a job or a framework on ${name}` };
  if (app) return { title: app.id, state: nameOfState(block.state), detail: `${describeResources(app)} on ${name}` };
  return { title: name, state: agentState(tile.agent).label.toLowerCase(),
    detail: `${formatNumber(used.cpus)} of ${totals.cpus} CPUs and ${formatMemory(used.mem)} of ${formatMemory(totals.mem)} booked, ${tile.blocks.length} instances` };
}
