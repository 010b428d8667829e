/** @import { SceneNode } from "./types.ts" */
import { h } from "./dom.js";

/** All lengths are in rem. With less room for each node than this, the nodes stand below each other. */
const MIN_ROW_PITCH = 9;
/** In a narrower card the words take more lines. */
const WIDE_CARD = 10;
const LABEL_WIDTH = 5.6;
const CORNER = 0.7;
const ARROW = 0.35;
/** The distance between the lines of two upstreams. */
const BUS_PITCH = 0.6;

/**
 * @typedef {object} Grid The nodes follow each other "along" it. Routers, nodes and streams lie "across" it.
 * @property {(along: number, across: number) => [number, number]} point
 * @property {number} pitch
 * @property {number} cardLength
 * @property {number} routerLength
 * @property {number} routerEnd
 * @property {number} cardStart
 * @property {number} cardEnd
 * @property {number} labelWidth
 * @property {number} bus Where the streams run along.
 */

/**
 * @param {number} count
 * @param {number} width
 * @param {number} buses
 * @returns {Grid}
 */
function gridFor(count, width, buses) {
  if (width / count >= MIN_ROW_PITCH) {
    const pitch = width / count;
    const cardLength = Math.min(14, pitch - 1);
    const cardEnd = cardLength < WIDE_CARD ? 13.4 : 12;
    const across = {
      routerEnd: 2.6,
      cardStart: 5.6,
      cardEnd,
      bus: cardEnd + 3,
      labelWidth: LABEL_WIDTH,
    };
    return {
      point: (a, b) => [a, b],
      pitch,
      cardLength,
      routerLength: 6.5,
      ...across,
    };
  }
  const bus = width - 0.2 - BUS_PITCH * (buses - 1);
  const side = Math.max(4.4, width / 4.5);
  const across = {
    routerEnd: 4,
    cardStart: side + 1,
    cardEnd: bus - side,
    bus,
    labelWidth: Math.min(LABEL_WIDTH, side - 1.1),
  };
  return {
    point: (a, b) => [b, a],
    pitch: 7.4,
    cardLength: 6.6,
    routerLength: 2.6,
    ...across,
  };
}

/**
 * @param {Grid} grid
 * @param {[along: number, across: number]} corner
 * @param {[along: number, across: number]} size
 */
function boxStyle({ point }, corner, size) {
  const [left, top, width, height] = [...point(...corner), ...point(...size)]
    .map((rem) => `${rem}rem`);
  return { left, top, width, height };
}

/**
 * @param {Grid} grid
 * @param {[command: string, ...points: [number, number][]][]} commands
 */
function pathOf({ point }, commands) {
  return commands.map(([command, ...points]) =>
    command + points.map((one) => point(...one)).join(" ")
  ).join("");
}

/**
 * From the upstream out to its bus, along that, and back in to the standby.
 *
 * @param {Grid} grid
 * @param {number} from
 * @param {number} to
 * @param {number} bus
 */
function streamPath(grid, from, to, bus) {
  const [turn, end] = [Math.sign(to - from) * CORNER, grid.cardEnd + 0.15];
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
 * @param {Grid} grid
 * @param {number} from
 * @param {number} to
 */
function flowPath(grid, from, to) {
  const middle = (grid.routerEnd + grid.cardStart) / 2;
  return pathOf(grid, [
    ["M", [from, grid.routerEnd]],
    ["C", [from, middle + 0.4], [to, middle - 0.4], [to, grid.cardStart]],
  ]);
}

/**
 * @param {Grid} grid
 * @param {readonly SceneNode[]} scene
 * @param {SceneNode} node
 * @param {number} at
 */
function nodeParts(grid, scene, node, at) {
  const { id, name, role, state, note, tone, router, stream } = node;
  const { cardLength, cardStart, cardEnd, routerLength, routerEnd, bus } = grid;
  const upstream = scene.find((one) => one.id === stream?.from)?.name;
  const [left, top] = grid.point(at, (cardEnd + bus) / 2 + 0.1);
  return h(
    "li",
    { key: id, "data-node": id },
    h(
      `a.node.${tone}`,
      {
        href: `#/node/${id}`,
        style: boxStyle(grid, [at - cardLength / 2, cardStart], [
          cardLength,
          cardEnd - cardStart,
        ]),
      },
      h("strong", { title: name }, name),
      h("span.role", {}, role, h("span", {}, ` · ${state}`)),
      h("small", {}, note),
    ),
    router && h(
      `div.router.${router.isWaiting ? "warning" : "ok"}`,
      {
        style: boxStyle(grid, [at - routerLength / 2, 0], [
          routerLength,
          routerEnd,
        ]),
      },
      h("small", {}, "router"),
      router.label,
    ),
    stream && h(
      `div.lag.${stream.isLate ? "warning" : "ok"}`,
      {
        style: {
          left: `${left}rem`,
          top: `${top}rem`,
          width: `${grid.labelWidth}rem`,
        },
      },
      h("span.unseen", {}, `streams from ${upstream}, `),
      stream.label,
    ),
  );
}

/**
 * Draws the routers, the nodes and who streams from whom. A node keeps its place, whatever its role.
 *
 * @param {readonly SceneNode[]} scene
 * @param {number} width In rem.
 */
export function clusterPicture(scene, width) {
  const upstreams = [
    ...new Set(scene.flatMap(({ stream }) => stream?.from ?? [])),
  ];
  const buses = Math.max(1, upstreams.length);
  const grid = gridFor(scene.length, width, buses);
  /** @param {number} id */
  const placeOf = (id) =>
    (scene.findIndex((one) => one.id === id) + 0.5) * grid.pitch;
  /** @type {(from: number, to: number) => number} A standby's own stream comes in at its middle, so one leaves at its side. */
  const outletOf = (from, to) => {
    const isStandby = scene.some(({ id, stream }) => id === from && stream);
    const side = Math.sign(placeOf(to) - placeOf(from)) *
      (grid.cardLength / 2 - CORNER);
    return placeOf(from) + (isStandby ? side : 0);
  };
  const lines = scene.flatMap(({ id, stream, router }) => [
    ...(router?.flows ?? []).filter(({ to }) => placeOf(to) > 0).map((
      { to, kind },
    ) =>
      h(`path.${kind}`, {
        key: `${id} ${to} ${kind === "reads"}`,
        d: flowPath(
          grid,
          placeOf(id),
          placeOf(to) + (kind === "reads" ? 1.5 : 0),
        ),
      })
    ),
    ...stream && placeOf(stream.from) > 0
      ? [h(`path.stream.${stream.isLate ? "warning" : "ok"}`, {
        key: `${stream.from} ${id}`,
        d: streamPath(
          grid,
          outletOf(stream.from, id),
          placeOf(id),
          grid.bus + BUS_PITCH * upstreams.indexOf(stream.from),
        ),
      })]
      : [],
  ]);
  const [, height] = grid.point(
    scene.length * grid.pitch,
    grid.bus + BUS_PITCH * buses,
  );
  return h(
    "div.picture",
    { style: { height: `${height}rem` } },
    h(
      "svg",
      { viewBox: `0 0 ${width} ${height}`, "aria-hidden": "true" },
      lines,
    ),
    h(
      "ul",
      { "aria-label": "Nodes" },
      scene.map((node) => nodeParts(grid, scene, node, placeOf(node.id))),
    ),
  );
}
