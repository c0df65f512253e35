// The map of a data centre: its agents at their network coordinates, projected on a plane.

import { useWindow } from "./api.js";
import { html, link } from "./parts.js";

const [HEIGHT, MARGIN] = [440, 60];
const LABELS_MAX = 24; // in larger clusters only servers and nodes with problems have labels
const SEPARATED_MAX = 200; // separating nodes takes quadratic time
const BENDS = [0.1, -0.1, 0.3, -0.3, 0.5, -0.5, 0.75, -0.75]; // as shares of the length of a line
const GOLDEN_ANGLE = 2.39996;

const dot = (a, b) => a.reduce((sum, value, at) => sum + value * (b[at] ?? 0), 0);
const clamp = (value, size) => Math.max(MARGIN, Math.min(size - MARGIN, value));

/** Returns the direction in which centred vectors differ most (power iteration). */
function principalAxis(vectors) {
  let axis = vectors[0].map(() => 1);
  for (let round = 0; round < 12; round++) {
    const weights = vectors.map((vector) => dot(vector, axis));
    const next = axis.map((_, at) =>
      vectors.reduce((sum, vector, n) => sum + vector[at] * weights[n], 0),
    );
    axis = next.map((value) => value / (Math.hypot(...next) || 1));
  }
  return axis;
}

/** Returns the two principal components of the coordinates, in seconds around their middle. */
function project(nodes) {
  const size = Math.max(...nodes.map((node) => node.vector.length));
  const mean = Array.from(
    { length: size },
    (_, at) => nodes.reduce((sum, node) => sum + (node.vector[at] ?? 0), 0) / nodes.length,
  );
  let rest = nodes.map((node) => mean.map((middle, at) => (node.vector[at] ?? middle) - middle));
  return [0, 1].map(() => {
    const axis = principalAxis(rest);
    const values = rest.map((vector) => dot(vector, axis));
    rest = rest.map((vector, n) => vector.map((value, at) => value - values[n] * axis[at]));
    const middle = (Math.min(...values) + Math.max(...values)) / 2;
    return values.map((value) => value - middle);
  });
}

/** Moves points apart until they no longer cover each other. */
function separate(points, width) {
  const gap = Math.min(105, 0.7 * Math.sqrt((width * HEIGHT) / points.length));
  for (let round = 0; round < 30; round++) {
    for (const a of points) {
      for (const b of points) {
        const distance = Math.hypot(a.x - b.x, a.y - b.y);
        if (distance === 0 || distance >= gap) continue;
        const push = (gap - distance) / distance / 2;
        a.x = clamp(a.x + (a.x - b.x) * push, width);
        a.y = clamp(a.y + (a.y - b.y) * push, HEIGHT);
      }
    }
  }
}

/** Returns the place of each node by name, and the pixels per second (0 without coordinates). */
function layout(nodes, width) {
  const [xs, ys] = project(nodes);
  const fit = Math.min(
    (width / 2 - MARGIN) / Math.max(...xs),
    (HEIGHT / 2 - MARGIN) / Math.max(...ys),
  );
  const scale = Number.isFinite(fit) ? fit : 0;
  const points = nodes.map((node, n) => {
    // Nodes without a coordinate lie on a spiral.
    const radius = node.vector.length ? 1 : (HEIGHT / 2 - MARGIN) * Math.sqrt(n / nodes.length);
    return {
      x: clamp(width / 2 + xs[n] * scale + radius * Math.cos(n * GOLDEN_ANGLE), width),
      y: clamp(HEIGHT / 2 + ys[n] * scale + radius * Math.sin(n * GOLDEN_ANGLE), HEIGHT),
    };
  });
  if (points.length <= SEPARATED_MAX) separate(points, width);
  return { places: new Map(nodes.map((node, n) => [node.name, points[n]])), scale };
}

/** Returns the flattest curve between two places that best avoids nodes and their labels. */
function curve(a, b, obstacles, width) {
  const curves = BENDS.map((bend) => {
    const via = { x: (a.x + b.x) / 2 + bend * (b.y - a.y), y: (a.y + b.y) / 2 - bend * (b.x - a.x) };
    let hits = 0;
    for (let t = 0; t < 1; t += 0.02) {
      const along = (axis) => (1 - t) ** 2 * a[axis] + 2 * t * (1 - t) * via[axis] + t ** 2 * b[axis];
      const [x, y] = [along("x"), along("y")];
      const covers = (place) =>
        Math.abs(x - place.x) < 30 && y < place.y + 58 && y > place.y + (place === a || place === b ? 20 : -24);
      hits += x < 0 || x > width || y < 0 || y > HEIGHT ? Infinity : obstacles.some(covers);
    }
    return { via, hits };
  });
  const { via } = curves.reduce((best, next) => (next.hits < best.hits ? next : best));
  return `M${a.x} ${a.y}Q${via.x} ${via.y} ${b.x} ${b.y}`;
}

function Node({ node: { name, status, health }, place: { x, y }, role, labelled, dc }) {
  const radius = role ? 19 : labelled ? 11 : 5;
  const state = role ?? (health === "alive" ? "client" : health);
  const description = `${name}, ${state}, ${status}`;
  return html`<a
    href=${link("history", { node: name, dc })}
    tabindex=${labelled ? 0 : -1}
  >
    <title>${description}</title>
    <g transform="translate(${x} ${y})">
      ${status !== "passing" && html`<circle class="ring ${status}" r=${radius + 5} />`}
      <circle class="${state} ${status}" r=${radius} />
      <text class="mark" y="5">${{ leader: "★", failed: "✕" }[state]}</text>
      ${labelled && html`<text y=${radius + 20}>${name.length > 18 ? `${name.slice(0, 17)}…` : name}</text>`}
      ${labelled && state !== "client" && html`<text class="faint" y=${radius + 34}>${state}</text>`}
    </g>
  </a>`;
}

export function NodeMap({ overview: { nodes, servers, leader, problems }, dc }) {
  const width = useWindow("resize", () => Math.min(620, Math.max(320, innerWidth - 50)));
  const agents = nodes
    .filter((agent) => agent.role !== "external")
    .sort((a, b) => a.name.localeCompare(b.name));
  if (!agents.length) return html`<p class="faint">No agents are visible.</p>`;
  const { places, scale } = layout(agents, width);
  const roles = new Map(servers.map((server) => [server.name, server.role]));
  function line(kind, ...ends) {
    const [a, b] = ends.map((name) => places.get(name)).sort((p, q) => p.x - q.x);
    if (!a || !b) return null;
    const obstacles = agents.length <= LABELS_MAX ? [...places.values()] : [a, b];
    return html`<path class=${kind} d=${curve(a, b, obstacles, width)} />`;
  }
  function node(agent) {
    const labelled = agents.length <= LABELS_MAX || roles.has(agent.name) || agent.status !== "passing";
    return html`<${Node}
      key=${agent.name}
      node=${agent}
      place=${places.get(agent.name)}
      role=${roles.get(agent.name)}
      labelled=${labelled}
      dc=${dc}
    />`;
  }
  const followers = servers.filter((server) => ["follower", "learner"].includes(server.role));
  return html`<svg
      class="map"
      viewBox="0 0 ${width} ${HEIGHT}"
      role="group"
      aria-label="Map of the agents"
    >
      ${followers.map((server) => line("replication", leader, server.name))}
      ${problems.map((problem) => line("lossy", problem.node, problem.peer))} ${agents.map(node)}
    </svg>
    <p class="legend faint">
      <span><i class="replication" />replication</span>
      <span><i class="lossy" />packet loss</span>
      <span><i class="ring" />node with a problem</span>
      <span
        >${scale ? `a round trip across the whole map takes about ${Number(((1000 * width) / scale).toPrecision(2))} ms` : "distances have not been measured yet"}</span
      >
    </p>`;
}
