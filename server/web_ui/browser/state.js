/** @import { PageState } from "./types.ts" */

/** @type {Readonly<PageState>} */
export const state = {
  connection: null,
  refusal: null,
  overview: null,
  arrivedAtMs: 0,
  silence: null,
  route: [],
  answers: {},
  samples: [],
  pointedAtMs: null,
  replay: { step: 0, isPlaying: false },
  dialog: null,
  pictureRem: 48,
  isDemo: false,
};

let draw = () => {};
let isDrawDue = false;

/** @param {() => void} drawPage */
export function drawWith(drawPage) {
  draw = drawPage;
}

/** @param {Partial<PageState>} [changes] The page is drawn once after several changes in a row. */
export function update(changes) {
  Object.assign(state, changes);
  if (isDrawDue) return;
  isDrawDue = true;
  queueMicrotask(() => {
    isDrawDue = false;
    draw();
  });
}

/** The time by the node's clock. */
export function nodeNowMs() {
  return (state.overview?.at_ms ?? 0) + performance.now() - state.arrivedAtMs;
}
