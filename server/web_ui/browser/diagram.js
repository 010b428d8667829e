/**
 * Draws the cluster diagram from a list of `SceneNode`s: HTML cards for the routers and nodes, over SVG lines for
 * client traffic and replication.
 *
 * The nodes form a row, or a column on a narrow screen. One layout serves both: positions are computed "along" and
 * "across" the line of nodes, and `Grid.point` maps them to x and y. All lengths are in rem.
 *
 * ```text
 * along -->
 * [router]    [router]     0 to routerEnd
 *     |  _______/          client flows
 * [primary]   [standby]    cardStart to cardEnd
 *     |           ^
 *     +-----------+        bus, which carries the WAL streams
 * ```
 *
 * @module
 */
/** @import { SceneFlow, SceneNode } from "./core/types.ts" */
import { h, tag } from "./core/dom.js";
import { byId } from "./core/format.js";

/** With less width than this for each node, the nodes form a column. */
const MIN_ROW_PITCH = 13;
const LABEL_WIDTH = 5.6;
const CORNER = 0.7;
const AREA_GAP = 0.15;
const ARROW = 0.35;
/** The distance between the buses of two upstreams. A bus is the line that an upstream's WAL streams share. */
const BUS_PITCH = 0.6;
/** The gap between an arrow's tip and its card. */
const ARROW_GAP = 0.15;
/** How far the control points of a client flow's curve lie beyond its middle. */
const FLOW_BEND = 0.4;
/** Reads enter a card this far from its centre, so that they do not hide the writes. */
const READS_OFFSET = 1.5;
/** The distance between the diagram and the standalone routers above it. style.css has it too. */
const STANDALONE_GAP = 1;
/** How far the line from the standalone routers stays from what it passes. */
const CLEARANCE = 0.7;

/**
 * @typedef {object} Grid Lengths are measured along the line of nodes; starts and ends are positions across it.
 * @property {(along: number, across: number) => [x: number, y: number]} point
 * @property {number} pitch The distance between the centres of two nodes.
 * @property {number} cardLength
 * @property {number} routerLength
 * @property {number} routerEnd
 * @property {number} cardStart
 * @property {number} cardEnd
 * @property {number} labelWidth The width of a stream's label.
 * @property {number} bus The position of the first bus.
 * @property {(centre: number) => [along: number, across: number][]} fromAbove The corners of a line from above the
 * diagram to the card with this centre.
 */

/**
 * The layout for a wide screen: routers above the cards, and buses below.
 *
 * @param {number} pitch
 * @returns {Grid}
 */
function rowGrid(pitch) {
  const cardLength = Math.min(14, pitch - 1);
  // The role and the note may each wrap once.
  const cardEnd = 14.6;
  const cardStart = 5.6;
  const routerLength = 7.6;
  return {
    point: (along, across) => [along, across],
    pitch,
    cardLength,
    routerLength,
    routerEnd: 2.6,
    cardStart,
    cardEnd,
    bus: cardEnd + 3,
    labelWidth: LABEL_WIDTH,
    fromAbove: (centre) => {
      const along = centre - routerLength / 2 - CLEARANCE;
      return [[along, -STANDALONE_GAP], [along, cardStart]];
    },
  };
}

/**
 * The layout for a narrow screen: routers left of the cards, and buses at the right edge.
 *
 * @param {number} width
 * @param {number} buses
 * @returns {Grid}
 */
function columnGrid(width, buses) {
  const bus = width - 0.2 - BUS_PITCH * (buses - 1);
  const margin = Math.max(4.4, width / 4.5);
  const cardStart = margin + 1;
  const routerLength = 3.6;
  return {
    point: (along, across) => [across, along],
    pitch: 9.8,
    cardLength: 9,
    routerLength,
    routerEnd: 4,
    cardStart,
    cardEnd: bus - margin,
    bus,
    labelWidth: Math.min(LABEL_WIDTH, margin - 1.1),
    fromAbove: (centre) => {
      const along = centre - routerLength / 2 - CLEARANCE;
      return [[-STANDALONE_GAP, cardStart - CLEARANCE], [along, cardStart - CLEARANCE], [along, cardStart]];
    },
  };
}

/**
 * Converts a rectangle in grid coordinates to CSS.
 *
 * @param {Grid} grid
 * @param {[along: number, across: number]} corner
 * @param {[along: number, across: number]} size
 */
function boxStyle({ point }, corner, size) {
  const [left, top, width, height] = [...point(...corner), ...point(...size)].map((rem) => `${rem}rem`);
  return { left, top, width, height };
}

/**
 * Formats SVG path commands whose points are in grid coordinates.
 *
 * @param {Grid} grid
 * @param {[command: string, ...points: [number, number][]][]} commands
 */
function pathOf({ point }, commands) {
  let path = "";
  for (const [command, ...points] of commands) {
    path += command + points.map((position) => point(...position)).join(" ");
  }
  return path;
}

/**
 * Returns the arrow of a WAL stream: from the upstream out to its bus, along the bus, and back in to the standby.
 *
 * @param {Grid} grid
 * @param {number} from
 * @param {number} to
 * @param {number} bus
 */
function streamPath(grid, from, to, bus) {
  const turn = Math.sign(to - from) * CORNER;
  const end = grid.cardEnd + ARROW_GAP;
  return pathOf(grid, [
    ["M", [from, grid.cardEnd]],
    ["L", [from, bus - CORNER]],
    ["Q", [from, bus], [from + turn, bus]],
    ["L", [to - turn, bus]],
    ["Q", [to, bus], [to, bus - CORNER]],
    ["L", [to, end]],
    ["M", [to - ARROW, end + ARROW]],
    ["L", [to, end], [to + ARROW, end + ARROW]],
  ]);
}

/**
 * Returns the curve from a router to the node that its clients use.
 *
 * @param {Grid} grid
 * @param {number} from
 * @param {number} to
 */
function flowPath(grid, from, to) {
  const middle = (grid.routerEnd + grid.cardStart) / 2;
  return pathOf(grid, [
    ["M", [from, grid.routerEnd]],
    ["C", [from, middle + FLOW_BEND], [to, middle - FLOW_BEND], [to, grid.cardStart]],
  ]);
}

/**
 * Returns the position of a node's centre along the grid.
 *
 * @param {Grid} grid
 * @param {readonly SceneNode[]} scene
 * @param {number} id
 */
function centreOf(grid, scene, id) {
  return (scene.findIndex((node) => node.id === id) + 0.5) * grid.pitch;
}

/**
 * Renders a node's card, its router, and the label of its stream.
 *
 * @param {Grid} grid
 * @param {readonly SceneNode[]} scene
 * @param {SceneNode} node
 */
function nodeParts(grid, scene, node) {
  const { id, name, address = "", role, note, tone, router, stream } = node;
  const { cardLength, cardStart, cardEnd, routerLength, routerEnd, bus } = grid;
  const centre = centreOf(grid, scene, id);
  const upstream = byId(scene, stream?.from)?.name;
  const [left, top] = grid.point(centre, (cardEnd + bus) / 2 + 0.1);
  return h(
    "li",
    { key: id, "data-node": id },
    h(
      `a.node.${tone}`,
      {
        href: `#/node/${id}`,
        style: boxStyle(grid, [centre - cardLength / 2, cardStart], [cardLength, cardEnd - cardStart]),
      },
      h("strong", { title: name }, name),
      tag("span.role", role, tag("span", ` · ${node.state}`)),
      h("small.address", { title: address }, address),
      tag("small", note),
    ),
    router &&
      h(
        `div.router.${router.isWaiting || router.test?.isBad ? "warning" : "ok"}`,
        { style: boxStyle(grid, [centre - routerLength / 2, 0], [routerLength, routerEnd]) },
        tag("small", router.test ? `router · ${router.test.label}` : "router"),
        router.label,
      ),
    stream &&
      h(
        `div.lag.${stream.isLate ? "warning" : "ok"}`,
        { style: { left: `${left}rem`, top: `${top}rem`, width: `${grid.labelWidth}rem` } },
        tag("span.unseen", `streams from ${upstream}, `),
        stream.label,
      ),
  );
}

/**
 * Renders the lines from a node's router, and the line from its upstream.
 *
 * @param {Grid} grid
 * @param {readonly SceneNode[]} scene
 * @param {SceneNode} node
 * @param {readonly number[]} upstreams The nodes that have a bus, in order.
 */
function nodeLines(grid, scene, { id, stream, router }, upstreams) {
  const centre = centreOf(grid, scene, id);
  const lines = [];
  for (const { to, kind } of router?.flows ?? []) {
    if (!byId(scene, to)) continue;
    const isReads = kind === "reads";
    const end = centreOf(grid, scene, to) + (isReads ? READS_OFFSET : 0);
    lines.push(h(`path.${kind}`, { key: `${id} ${to} ${isReads}`, d: flowPath(grid, centre, end) }));
  }

  const upstream = byId(scene, stream?.from);
  if (stream && upstream) {
    let start = centreOf(grid, scene, upstream.id);
    // A cascading standby receives its own stream at its centre, so the outgoing one leaves near its edge.
    if (upstream.stream) start += Math.sign(centre - start) * (grid.cardLength / 2 - CORNER);
    const bus = grid.bus + BUS_PITCH * upstreams.indexOf(upstream.id);
    const tone = stream.isLate ? "warning" : "ok";
    lines.push(h(`path.stream.${tone}`, { key: `${upstream.id} ${id}`, d: streamPath(grid, start, centre, bus) }));
  }
  return lines;
}

/**
 * Renders the line from the standalone routers.
 *
 * @param {Grid} grid
 * @param {readonly SceneNode[]} scene
 * @param {SceneFlow} flow
 */
function standaloneLine(grid, scene, { to, kind }) {
  const corners = grid.fromAbove(centreOf(grid, scene, to));
  return h(`path.${kind}`, { key: `standalone ${to}`, d: pathOf(grid, [["M", ...corners]]) });
}

/**
 * Renders a frame around the nodes of each failure domain, which must be adjacent in the scene.
 *
 * @param {Grid} grid
 * @param {readonly SceneNode[]} scene
 * @param {number} depth The size of the diagram across the grid.
 */
function areaFrames(grid, scene, depth) {
  const names = new Set(scene.map(({ area }) => area ?? "").filter((area) => area !== ""));
  return [...names].map((name) => {
    const start = scene.findIndex(({ area }) => area === name) * grid.pitch;
    const length = scene.filter(({ area }) => area === name).length * grid.pitch;
    const style = boxStyle(grid, [start + AREA_GAP, -2 * AREA_GAP], [length - 2 * AREA_GAP, depth]);
    return h("div.area", { key: name, style }, tag("small", name));
  });
}

/**
 * Renders the diagram. A node's position does not depend on its role, so nothing moves during a failover.
 *
 * @param {readonly SceneNode[]} scene
 * @param {number} width In rem.
 * @param {SceneFlow | null} standalone The traffic of the standalone routers, which the caller shows above.
 */
export function clusterDiagram(scene, width, standalone = null) {
  const sources = scene.map(({ stream }) => stream?.from).filter((id) => id !== undefined);
  const upstreams = [...new Set(sources)];
  const buses = Math.max(1, upstreams.length);
  const rowPitch = width / scene.length;
  const grid = rowPitch >= MIN_ROW_PITCH ? rowGrid(rowPitch) : columnGrid(width, buses);
  const depth = grid.bus + BUS_PITCH * buses;
  const [, height] = grid.point(scene.length * grid.pitch, depth);

  const lines = scene.flatMap((node) => nodeLines(grid, scene, node, upstreams));
  if (standalone) lines.push(standaloneLine(grid, scene, standalone));
  return h(
    "div.picture",
    { style: { height: `${height}rem` } },
    h("div", {}, areaFrames(grid, scene, depth)),
    h("svg", { viewBox: `0 0 ${width} ${height}`, "aria-hidden": "true" }, lines),
    h("ul", { "aria-label": "Nodes" }, scene.map((node) => nodeParts(grid, scene, node))),
  );
}
