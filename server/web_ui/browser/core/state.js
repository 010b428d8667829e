/**
 * The web UI's only mutable state. It changes through {@linkcode update}, which schedules a render.
 *
 * @module
 */
/** @import { PageState } from "./types.ts" */

/** @type {Readonly<PageState>} */
export const state = {
  connection: null,
  signInMessage: null,
  overview: null,
  arrivedAtMs: 0,
  connectionError: null,
  route: [],
  responses: {},
  samples: [],
  pointedAtMs: null,
  replay: { step: 0, isPlaying: false },
  dialog: null,
  diagramRem: 48,
  isDemo: false,
};

let draw = () => {};
let isDrawDue = false;

/**
 * Sets the function that renders the state.
 *
 * @param {() => void} drawPage
 */
export function drawWith(drawPage) {
  draw = drawPage;
}

/**
 * Applies changes to the state. Several calls in a row cause one render.
 *
 * @param {Partial<PageState>} [changes]
 */
export function update(changes) {
  Object.assign(state, changes);
  if (isDrawDue) return;
  isDrawDue = true;
  queueMicrotask(() => {
    isDrawDue = false;
    draw();
  });
}

/** Estimates the current time on the node's clock, so that ages are right even if the browser's clock is wrong. */
export function nodeNowMs() {
  return (state.overview?.at_ms ?? 0) + performance.now() - state.arrivedAtMs;
}
